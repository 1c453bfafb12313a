import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, FailJob, type JobRetention } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import type { Retention } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { expiredJobs } from "../../../src/engine/prune/sql.js";
import { shareRetention } from "../../../src/engine/prune/stored-retention.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import { forEveryJob, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const fixture = await openFixture();
const { db } = fixture;
const executor = drizzleExecutor(db);
const tables = tableNames();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.string();
const YEAR = { days: 365 };
const FOR_A_YEAR = { done: YEAR, failed: YEAR, cancelled: YEAR };
const job = (retention?: JobRetention) => defineJob({ payload, retention });
const drainOptions = () => ({
  db,
  maxDuration: { minutes: 2 },
  instrumentation: fixture.spy.listener,
});

/** Runs a fresh drain of an app with these jobs, which also prunes. */
async function deploy(jobs: Record<string, ReturnType<typeof job>>, retention?: Retention) {
  const queue = createQueue({ jobs });
  const handlers = forEveryJob(queue, () => undefined);
  await createDrain({ ...drainOptions(), queue, handlers, retention }).now();
  expect(fixture.spy.all("statement.errored")).toEqual([]);
}

/** Inserts finished jobs, each described as "outcome name age-in-days", perhaps with "child". */
const insertFinished = (jobs: readonly string[], copies = 1) =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at, parent_id)
     select 'default', part[2], to_jsonb(job), part[1], part[1], now() - part[3]::int * interval '1 day', length(part[4])
     from unnest($1::text[]) as job, string_to_array(job, ' ') as part, generate_series(1, $2::int)`,
    [jobs, copies],
  );

const remaining = async () =>
  (await fixture.rows("select payload from queue_jobs order by id")).map((row) => row["payload"]);

const passTwoDays = () =>
  fixture.rows(
    `update queue_limits set retention = regexp_replace(retention::text, '"seenAtMs": \\d+', $1, 'g')::jsonb`,
    [`"seenAtMs": ${Date.now() - 2 * 86_400_000}`],
  );

test("a job's retention applies to earlier jobs, former names and children, also where the job is unknown", async () => {
  const kept = [
    "done invoice 364",
    "failed invoice 364",
    "cancelled invoice 364",
    "done bill 364",
    "done invoice 364 child",
    "done deed 9000",
    "failed ping 29",
    "done other 6",
  ];
  const expired = [
    "done invoice 366",
    "failed invoice 366",
    "cancelled invoice 366",
    "done bill 366",
    "done invoice 366 child",
    "done ping 0",
    "cancelled ping 0",
    "failed ping 31",
    "done other 8",
  ];
  await insertFinished([...kept, ...expired]);
  await deploy({
    invoice: defineJob({ payload, retention: FOR_A_YEAR, earlierNames: ["bill"] }),
    deed: job({ done: "keep" }),
    ping: job({ done: 0, cancelled: 0 }),
  });
  // Children are pruned only once a step exists.
  await fixture.rows(
    "insert into queue_steps (job_id, kind, name) select min(id), 'run', 'a' from queue_jobs",
  );
  await insertFinished(expired);
  await deploy({ other: job() }, { done: 0, cancelled: "keep" });
  expect(await remaining()).toEqual(kept);
  expect(await fixture.rows("select name from queue_steps")).toEqual([{ name: "a" }]);
});

test.for([0, "journal", "keep"] as const)(
  "however a job completes, its own retention overrides the worker's done: %s",
  async (done) => {
    const [invoice, ping] = [job(FOR_A_YEAR), job({ done: 0 })];
    const queue = createQueue({ jobs: { invoice, ping, invoices: invoice, pings: ping } });
    for (const name of ["invoice", "ping", "invoices", "pings"] as const)
      for (const how of ["return", "commit"])
        await queue.enqueueNow(db, name, how, { idempotencyKey: how });
    await createDrain({
      ...drainOptions(),
      queue,
      retention: { done },
      handlers: {
        invoice: ({ payload: how, commit }) =>
          how === "commit" ? commit(async () => {}) : undefined,
        ping: ({ payload: how, commit }) => (how === "commit" ? commit(async () => {}) : undefined),
        invoices: { batch: { max: 2 }, run: () => undefined },
        pings: { batch: { max: 2 }, run: () => undefined },
      },
    }).now();
    expect(
      await fixture.rows(
        "select name, status, count(*)::int from queue_jobs group by 1, 2 order by 1",
      ),
    ).toEqual([
      { name: "invoice", status: "done", count: 2 },
      { name: "invoices", status: "done", count: 2 },
    ]);
    expect(await fixture.rows("select from queue_processed_keys")).toHaveLength(8);
    expect(await fixture.rows("select from queue_journal")).toHaveLength(
      done === "journal" ? 4 : 0,
    );
  },
);

test("a definition without the option never shortens the period, but a longer default applies", async () => {
  await deploy({ invoice: job(FOR_A_YEAR), ping: job({ failed: 0 }) });
  await passTwoDays();
  await insertFinished(["done invoice 100", "failed ping 29", "failed ping 31"]);
  const jobs = { invoice: job(), ping: job() };
  await createQueue({ jobs }).enqueueNow(db, "invoice", "new");
  await deploy(jobs, { done: 0 });
  expect(await remaining()).toEqual(["done invoice 100", "failed ping 29", "new"]);
});

test("a longer period applies at once, and a shorter one a day after the longer was last used", async () => {
  const shorter = { invoice: job({ done: { days: 30 } }) };
  await deploy(shorter);
  await insertFinished(["done invoice 100"]);
  await deploy({ invoice: job(FOR_A_YEAR) });
  await passTwoDays();
  await deploy({ invoice: job(FOR_A_YEAR) });
  await deploy(shorter);
  expect(await remaining()).toHaveLength(1);
  expect(fixture.spy.all("retention.differs")[0]?.advice).toContain(
    "done invoice: 30 d instead of 365 d",
  );
  await passTwoDays();
  await deploy(shorter);
  expect(await remaining()).toEqual([]);
});

const store = (kind: string) =>
  shareRetention(executor, tables, {
    jobs: new Map([[kind, 365 * 86_400_000]]),
    defaults: new Map(),
  });

test("a delete respects a period that was stored after its search", async () => {
  await insertFinished(["done invoice 100", "done other 100"]);
  const expired = expiredJobs(tables, FEATURE_SQL, { outcome: "done", olderThanMs: 1 });
  const found = await expired.find(executor, null, 10);
  await store("done invoice");
  await expired.remove(
    executor,
    found.map(({ id }) => id),
  );
  expect(await remaining()).toEqual(["done invoice 100"]);
});

test("workers that start together keep each other's periods", async () => {
  const kinds = ["done a", "done b", "done c", "done d"];
  await Promise.all(kinds.map(store));
  expect(Object.keys((await store("done a")).jobs)).toEqual(kinds);
});

test("a worker with a shorter default warns before it deletes", async () => {
  const jobs = { other: job() };
  await insertFinished(["done other 100"]);
  await deploy(jobs, { done: YEAR });
  expect(fixture.spy.all("retention.differs")).toEqual([]);
  const seen: string[] = [];
  await createDrain({
    ...drainOptions(),
    queue: createQueue({ jobs }),
    handlers: { other() {} },
    retention: { done: { days: 7 } },
    instrumentation: {
      event(event) {
        if (event.type === "retention.differs") seen.push(event.advice);
        if (event.type === "jobs.pruned") seen.push(event.type);
      },
    },
  }).now();
  expect(seen).toEqual([expect.stringContaining("done: 7 d instead of 365 d"), "jobs.pruned"]);
});

test.for([undefined, FOR_A_YEAR])(
  "an omitted period never shortens the stored one, and is logged once (another job has %o)",
  async (own) => {
    const jobs = { other: job(), invoice: job(own) };
    await deploy(jobs, { done: "keep", failed: YEAR, cancelled: { days: 1 } });
    await passTwoDays();
    const kept = [
      "done other 900",
      "done other 900 child",
      "failed other 364",
      "cancelled other 29",
    ];
    await insertFinished([...kept, "failed other 366", "cancelled other 31"]);
    await fixture.rows(
      "insert into queue_steps (job_id, kind, name) select min(id), 'run', 'a' from queue_jobs",
    );
    await deploy(jobs);
    expect(await remaining()).toEqual(kept);
    expect(fixture.spy.all("retention.differs")).toMatchObject([
      { advice: expect.stringContaining("(done: forever; failed: 365 d)") },
    ]);
    await deploy(jobs, { done: YEAR });
    expect(await remaining()).toEqual(kept.slice(2));
  },
);

test.for([
  [YEAR, 1, 365],
  ["keep", 2, null],
] as const)(
  "an omitted period follows %o for the journal and the keys of deleted jobs",
  async ([period, entries, days]) => {
    const queue = createQueue({ jobs: { other: job() } });
    const admin = createAdmin({ queue });
    await deploy(queue.jobs, { done: "journal", journal: period, cancelled: period });
    const { id } = await queue.enqueueNow(db, "other", "a", { idempotencyKey: "a" });
    await admin.cancel(db, id);
    await admin.deleteJob(db, id);
    await fixture.rows(`insert into queue_journal (id, created_at, finished_at, attempts, queue, name, outcome)
    select age, now(), now() - age * interval '1 day', 1, 'default', 'other', 'done' from unnest(array[364, 366]) as age`);
    await deploy(queue.jobs, { done: "journal" });
    expect(await fixture.rows("select from queue_journal")).toHaveLength(entries);
    expect(
      await fixture.rows(
        "select extract(day from expires_at - processed_at)::int as days from queue_processed_keys",
      ),
    ).toEqual([{ days }]);
  },
);

test("the key of a deleted job expires with the job's own retention", async () => {
  const jobs = { invoice: job(FOR_A_YEAR), deed: job({ cancelled: "keep" }), other: job() };
  const queue = createQueue({ jobs });
  const admin = createAdmin({ queue });
  for (const name of ["invoice", "deed", "other"] as const) {
    const { id } = await queue.enqueueNow(db, name, "a", { idempotencyKey: "a" });
    await admin.cancel(db, id);
    await admin.deleteJob(db, id);
  }
  await deploy(jobs);
  expect(
    await fixture.rows(
      "select extract(day from expires_at - processed_at)::int as days from queue_processed_keys order by id",
    ),
  ).toEqual([{ days: 365 }, { days: null }, { days: 30 }]);
});

test("a failed debounced job is not requeued over a newer one that its retention has deleted", async () => {
  const debounce = { key: () => "a", cancelsRunning: true } as const;
  const queue = createQueue({
    jobs: { sync: defineJob({ payload, debounce, retention: { done: 0 } }) },
  });
  const drain = createDrain({
    ...drainOptions(),
    queue,
    handlers: {
      sync({ payload: text }) {
        if (text === "old") throw new FailJob("No.");
      },
    },
  });
  const { id } = await queue.enqueueNow(db, "sync", "old");
  await drain.now();
  await queue.enqueueNow(db, "sync", "new");
  await drain.now();
  await createAdmin({ queue }).requeue(db, id);
  expect(await fixture.rows("select payload, status from queue_jobs")).toEqual([
    { payload: "old", status: "failed" },
  ]);
});

test("drainJobs keeps every row for the test to inspect", async () => {
  const queue = createQueue({ jobs: { ping: job({ done: 0 }) } });
  await queue.enqueueNow(db, "ping", "a");
  await drainJobs({ queue, db, handlers: { ping() {} } });
  expect(await remaining()).toEqual(["a"]);
});

test("a fresh drain does not read the jobs that it keeps", async () => {
  await store("done invoice");
  await insertFinished(["done invoice 100"], 5_000);
  await insertFinished(["done other 8", "done invoice 366"], 5);
  const countRead = async (): Promise<number> => {
    const [row] = await fixture.rows(
      "select sum(idx_tup_read)::int as entries from pg_stat_user_indexes where relname = 'queue_jobs'",
    );
    return row?.["entries"];
  };
  const before = await countRead();
  const pool = new pg.Pool({
    connectionString: fixture.url,
    application_name: "drizzle-queue app",
  });
  const queue = createQueue({ jobs: { other: job() } });
  await createDrain({
    ...drainOptions(),
    db: drizzle(pool),
    queue,
    handlers: { other() {} },
  }).now();
  await pool.end();
  // A session reports its statistics when it ends.
  await waitUntil("the drain's sessions have ended", async () => {
    const sessions =
      "select from pg_stat_activity where datname = $1 and application_name like 'drizzle-queue %'";
    return (await fixture.rows(sessions, [fixture.name])).length === 0;
  });
  expect((await countRead()) - before).toBeLessThan(2_500);
  expect(await remaining()).toHaveLength(5_000);
});

test.for(
  [
    null,
    0,
    "keep",
    [],
    { days: 365 },
    { done: "journal" },
    { done: 5 },
    { done: null },
    { failed: { days: -1 } },
    { cancelled: { days: 36_501 } },
    { processedKeys: "keep" },
  ].map((retention) => ({ retention })),
)("rejects retention: $retention", ({ retention }) => {
  expect(() => job(retention as never)).toThrow(
    expect.objectContaining({
      code: "INVALID_OPTION",
      message: expect.stringContaining("retention"),
    }),
  );
});

test.each(["a drain", "drainJobs"])("with done: 0, waitForJob needs a key after %s", async (by) => {
  const queue = createQueue({ jobs: { ping: job({ done: 0 }) } });
  const plain = await queue.enqueueNow(db, "ping", "a");
  const keyed = await queue.enqueueNow(db, "ping", "b", { idempotencyKey: "b" });
  const options = { queue, db, handlers: { ping() {} } };
  if (by === "drainJobs") await drainJobs(options);
  else await createDrain({ ...options, maxDuration: { minutes: 1 } }).now();
  await expect(queue.waitForJob(db, plain)).rejects.toMatchObject({ code: "JOB_DELETED" });
  expect(await queue.waitForJob(db, { id: keyed.id, name: "ping" })).toMatchObject({
    status: "done",
  });
});
