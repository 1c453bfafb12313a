/** Fills an empty database: a week of history, today's incidents, and a backlog. */
import { setTimeout as sleep } from "node:timers/promises";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { queueExtrasSql } from "drizzle-queue/schema";
import { tagColumns } from "../../src/row/insert.js";
import { migrationsFolder } from "../../test/support/migrations.js";
import { forTenant, queue } from "./app.js";
import { assertEmpty, type ShopDatabase } from "./database.js";
import { writeHistory } from "./history.js";
import { APPROVAL_CENTS, DECLINED_CENTS, IMPORT_QUEUES, startWorkers } from "./worker.js";

/** The jobs that every shop has, and a few ordinary ones. */
export const MIN_JOBS = 1_000;

/** The backlog of a shop with 300,000 jobs or more. Smaller shops have the same share. */
const BACKLOG = 28_000;
/** The jobs that `runIncidents` creates, and those that `enqueueBacklog` adds to the backlog. */
const INCIDENT_JOBS = 83;

export interface FillOptions {
  /** The number of jobs, without `waiting`. At least {@link MIN_JOBS}. */
  readonly jobs: number;
  /** Additional due jobs, spread over more queues. @default 0 */
  readonly waiting?: number;
  /** The number of those queues, up to 200. @default 200 */
  readonly queues?: number;
  /** Decides each past job's tenant, outcome and duration. @default 1 */
  readonly seed?: number;
  /** Is told when a stage begins. */
  readonly onStage?: (stage: string) => void;
}

/** @throws If the database is not empty. */
export async function fillShop(db: ShopDatabase, options: FillOptions): Promise<void> {
  const { jobs, waiting = 0, seed = 1, onStage = () => undefined } = options;
  await assertEmpty(db);
  await migrate(db, { migrationsFolder });
  await db.$client.query(queueExtrasSql());
  await db.$client.query("create table shop_ledger (account text, cents int check (cents <> 0))");
  const backlog = Math.round(BACKLOG * Math.min(1, jobs / 300_000));
  onStage("Writing a week of history");
  await writeHistory(db, jobs - backlog - INCIDENT_JOBS, seed);
  onStage("Running today's incidents");
  await runIncidents(db);
  onStage("Enqueuing the backlog");
  await enqueueBacklog(db, backlog);
  await db.$client.query(WAITING_JOBS_SQL, [waiting, IMPORT_QUEUES.slice(0, options.queues)]);
  onStage("Vacuuming");
  await db.$client.query("vacuum analyze");
  await db.$client.query("comment on table shop_ledger is 'filled'");
}

const times = <T>(length: number, make: (nth: number) => T): T[] =>
  Array.from({ length }, (_, nth) => make(nth));

/** Lets a real worker produce the states that have steps, children, retries or blocked keys. */
async function runIncidents(db: ShopDatabase): Promise<void> {
  const acme = forTenant("acme");
  await db.transaction(async (tx) => {
    const order = (orderId: number, cents: number, email: string, tenant: string) =>
      queue.enqueue(tx, "fulfilOrder", { orderId, cents, email }, forTenant(tenant));
    await order(901, APPROVAL_CENTS * 2, "pat@example.com", "acme");
    await order(902, DECLINED_CENTS, "Pat@Example.com", "globex");
    await order(903, 1_200, "pat@example.com", "acme");
    await queue.enqueue(tx, "rebillAccounts", { day: new Date().toISOString().slice(0, 10) });
    // The ledger rejects the first entry, which then blocks the account's other five.
    for (const cents of times(6, (nth) => nth * 100))
      await queue.enqueue(tx, "bookLedger", { account: "acct-99", cents }, acme);
    const welcome = { userId: 1, email: "later@example.com" };
    await queue.enqueue(tx, "sendWelcome", welcome, { ...acme, delay: { days: 2 } });
    for (const reference of times(41, (nth) => `ORD-${5_000 + nth}`)) {
      const webhook = { path: "/hooks/503", event: "order.paid", data: { reference } };
      await queue.enqueue(tx, "deliverWebhook", webhook, forTenant("initech"));
    }
    for (const userId of times(80, Number)) {
      const when = { cron: `0 ${userId % 24} * * *`, timeZone: "Europe/Paris" };
      const key = `user-${userId}`;
      await queue.schedule(tx, "sendDigest", { userId }, { key, ...when, ...acme });
    }
  });
  await using _workers = await startWorkers(db);
  await waitUntilSettled(db);
}

/** Finds a job that runs or soon will, or a parent that waits for such jobs. */
const BUSY_JOBS_SQL = `
  select from queue_jobs
  where finished_at is null and blockers < 1 and (status = 'running' or available_at < now() + interval '1 minute' or waits_for = 'children')
  limit 1`;

async function waitUntilSettled(db: ShopDatabase): Promise<void> {
  for (let tries = 0; tries < 600; tries += 1, await sleep(100))
    if ((await db.$client.query(BUSY_JOBS_SQL)).rows.length === 0) return;
  throw new Error("The worker did not finish today's incidents within a minute.");
}

/** Enqueues a campaign behind the rate limit of `mails`, and one tenant's CRM import. */
async function enqueueBacklog(db: ShopDatabase, jobs: number): Promise<void> {
  const mail = (to: string, tenant: string) =>
    ({
      name: "sendNewsletter",
      payload: { campaign: "new-year", to },
      options: forTenant(tenant),
    }) as const;
  const sync = (name: string, email: string) =>
    ({
      name: "syncCrm",
      payload: { contact: { name, email } },
      options: forTenant("umbrella"),
    }) as const;
  const contacts = Math.round((jobs * 3) / 28);
  const items = [
    ...times(jobs - contacts, (n) => mail(`user${n}@example.com`, n % 5 ? "hooli" : "stark")),
    ...times(contacts, (n) => sync(`Lead ${n}`, `lead${n}@example.com`)),
  ];
  await db.transaction((tx) => queue.enqueueMany(tx, items));
  await db.transaction(async (tx) => {
    await queue.enqueueMany(tx, [
      mail("last@example.com", "acme"),
      sync("Zoe Last", "zoe@example.com"),
    ]);
    await queue.enqueue(tx, "exportCsv", { rows: 3_000 }, forTenant("acme"));
  });
}

const TAGS = tagColumns("jsonb_build_object('tenant', 'shop-' || nth - 1)");

/** Each small tenant has a queue of its own. Their jobs arrived in turns over the last hour. */
const WAITING_JOBS_SQL = `
  with import as materialized (
    select nth, queue, ${TAGS.tags} as tags, ${TAGS.tag_hashes} as tag_hashes
    from unnest($2::text[]) with ordinality as import(queue, nth)
  )
  insert into queue_jobs (queue, name, payload, context, tags, tag_hashes, created_at, available_at)
  select queue, 'importProduct', jsonb_build_object('sku', 'SKU-' || n), tags, tags, tag_hashes, at, at
  from generate_series(1, $1::int) as n join import on nth = 1 + n % cardinality($2::text[]),
    lateral (select now() - interval '1 hour' * (1 - n::float8 / $1::int) as at) as job
  order by n`;
