/** The app's triggers and policies, which name its tables without a schema, under our statements. */
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({ jobs: { work: defineJob({ payload: z.null() }) } });
const fixture = await openFixture();
const database = new URL(fixture.url).pathname.slice(1);
const role = `${database}_app`;
const url = Object.assign(new URL(fixture.url), { username: role, password: "app" }).href;
const WITH_OPTIONS = `${url}?options=-c%20search_path%3Dapp`;

await fixture.rows(`
  create role ${role} login password 'app';
  create schema app
    create table audit (entry text)
    create table queue_jobs ()
    create table orders (job_id bigint references public.queue_jobs on delete set null, is_broken boolean)
    create table invoices (job_id bigint references public.queue_jobs);
  create function app.audit() returns trigger language plpgsql as
    $$ begin insert into audit values (current_schema() || ': ' || tg_name); return new; end $$;
  create function app.break() returns trigger language plpgsql as 'begin delete from missing; end';
  create function app.allows() returns boolean language plpgsql stable as 'begin perform from audit; return true; end';
  create function app.unnest(bigint[]) returns setof bigint language plpgsql as $$ begin raise 'captured'; end $$;
  create trigger statement before update on queue_jobs execute function app.audit();
  create constraint trigger deferred after update on queue_jobs initially deferred for each row execute function app.audit();
  create trigger referrer before update on app.orders for each row execute function app.audit();
  create trigger broken before update on app.orders for each row when (old.is_broken) execute function app.break();
  alter table app.invoices enable row level security;
  create policy allows on app.invoices using (app.allows());
  alter table app.audit enable row level security;
  create policy allows on app.audit using (true) with check (app.allows());
  grant usage on schema app to ${role};
  grant all on all tables in schema public, app to ${role};
  grant all on all sequences in schema public to ${role}`);

afterEach(async () => {
  await fixture.rows(`delete from app.orders; delete from app.invoices; delete from app.audit; delete from queue_jobs;
    alter role ${role} reset all; alter database ${database} reset search_path`);
});
afterAll(async () => {
  await fixture.rows(`drop owned by ${role}; drop role ${role}`);
  await fixture.close();
});

/** Runs a job, and prunes five old ones. An order references the first, and an invoice the second. */
async function runAndPrune(
  { db, close }: AppDatabase,
  { throughPooler = false, isBroken = false } = {},
) {
  onTestFinished(close);
  await fixture.rows(`
    insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
    select 'default', 'old', 'null', 'done', 'done', now() - interval '1 year' from generate_series(1, 5);
    insert into app.orders select min(id), ${isBroken} from queue_jobs;
    insert into app.invoices select min(id) + 1 from queue_jobs`);
  const job = await queue.enqueueNow(fixture.db, "work", null);
  const errors: unknown[] = [];
  await using worker = createWorker({
    queue,
    db,
    throughPooler,
    handlers: { work: () => {} },
    instrumentation: {
      event(event) {
        if (event.type === "statement.errored") errors.push(event.error.code);
      },
    },
  });
  await worker.start();
  await waitUntil("the job is done", async () => (await fixture.job(job.id))?.status === "done");
  await waitUntil("the old jobs are pruned", async () => {
    const old = await fixture.rows("select from queue_jobs where name = 'old'");
    return isBroken ? old.length === 2 && errors.length > 0 : old.length === 1;
  });
  const audit = await fixture.rows("select distinct entry from app.audit order by 1");
  return { errors, audit: audit.map(({ entry }) => entry) };
}

const ALL_FIRED = { errors: [], audit: ["app: deferred", "app: referrer", "app: statement"] };

const PATHS = [
  { by: "the role", setup: `alter role ${role} set search_path = app`, throughPooler: true },
  {
    by: "the database",
    setup: `alter database ${database} set search_path = app, pg_catalog`,
    throughPooler: false,
  },
  { by: "the URL", setup: undefined, throughPooler: false },
];

test.for(DRIVERS.flatMap((driver) => PATHS.map((path) => ({ ...driver, ...path }))))(
  "on $driver, triggers have the search_path of $by (throughPooler: $throughPooler)",
  async ({ open, setup, throughPooler }) => {
    if (setup !== undefined) await fixture.rows(setup);
    const app = open(setup === undefined ? WITH_OPTIONS : url);
    expect(await runAndPrune(app, { throughPooler })).toEqual(ALL_FIRED);
  },
);

function openWithHook(): AppDatabase {
  const pool = new pg.Pool({ connectionString: url });
  pool.on("connect", (client) => void client.query("set search_path = app"));
  return { db: drizzle({ client: pool }), close: () => pool.end() };
}

test("triggers have the search_path of the pool's connect hook", async () => {
  expect(await runAndPrune(openWithHook())).toEqual(ALL_FIRED);
});

test("a trigger that is broken for one job is reported, and the other jobs are pruned", async () => {
  expect((await runAndPrune(openWithHook(), { isBroken: true })).errors).toEqual(["42P01"]);
});
