/** Follows the manual's advice for blocking handlers: one slot, and a lease of four blocks. */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { waitUntil } from "../../support/wait-until.js";
import { spawnWorkerProcess } from "../../support/worker-process.js";

/** A fifth of the advised minimum, which leaves less room for round trips. */
const LEASE_MS = 6_000;
const BLOCK_MS = LEASE_MS / 4;

const options = { payload: z.number(), lease: { milliseconds: LEASE_MS } };
const queue = createQueue({
  jobs: {
    quick: defineJob(options),
    plain: defineJob(options),
    awaiting: defineJob(options),
    committing: defineJob(options),
    durable: defineJob(options),
    batched: defineJob(options),
    ordered: defineJob({ ...options, orderingKey: (n) => n % 5 }),
    limited: defineJob({ ...options, queue: "limited" }),
  },
  limits: { limited: { running: 10 } },
});
type JobName = keyof typeof queue.jobs;

const repeat = (count: number, ...names: JobName[]): JobName[] =>
  Array.from({ length: count }, () => names).flat();

const WORKLOADS = {
  plain: repeat(6, "plain"),
  commit: repeat(3, "plain", "committing", "quick"),
  steps: repeat(3, "plain", "durable", "quick"),
  "ordering keys": repeat(7, "ordered"),
  mixed: repeat(2, "batched", "quick", "awaiting", "limited", "plain"),
};

const CASES = DRIVERS.flatMap(({ driver, open }) =>
  [false, true].flatMap((isDistant) =>
    Object.entries(WORKLOADS).flatMap(([workload, names]) =>
      (workload === "plain" ? ["worker", "drain"] : ["worker"]).map(
        (runner) =>
          [
            `${driver}, ${isDistant ? "70 ms away behind PgBouncer" : "nearby"}, ${runner}, ${workload}`,
            { open, isDistant, names, runner },
          ] as const,
      ),
    ),
  ),
);

/** A lone worker usually gets away with an expired lease, where another would rerun the job. */
const RECORD_EXPIRED_LEASES_SQL = `
  create table expired (id bigint);
  create function record_expired() returns trigger language plpgsql as $$
    begin insert into public.expired values (old.id); return null; end $$;
  create trigger record_expired after update on queue_jobs for each row
    when (old.lease_until <= clock_timestamp()) execute function record_expired()`;

/** The proxy has its own process, since a real network keeps moving during a block. */
async function startDistantPooler(url: string) {
  const bouncer = await startPgBouncer(url, 5);
  onTestFinished(bouncer.stop);
  const script = new URL("./delaying-proxy-process.ts", import.meta.url);
  const proxy = spawnWorkerProcess(script, { args: [bouncer.url, "70"] });
  const listening = await proxy.waitFor("listening");
  return { url: String(listening["url"]), addLatency: () => proxy.kill("SIGUSR2") };
}

test.for(CASES)("no lease expires, and no job runs twice: %s", async ([, setup], { skip }) => {
  const { open, isDistant, names, runner } = setup;
  skip(isDistant && !hasPgBouncer());
  const fixture = await openFixture();
  onTestFinished(fixture.close);
  await fixture.rows(RECORD_EXPIRED_LEASES_SQL);
  const pooler = isDistant ? await startDistantPooler(fixture.url) : undefined;
  const { db, close } = open(pooler?.url ?? fixture.url, { throughPooler: isDistant });
  onTestFinished(close);
  // The quick jobs make the worker prefetch the blocking ones.
  const all = [...repeat(300, "quick"), ...names, ...repeat(3, "quick")];
  const items = all.map((name, payload) => ({ name, payload }));
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));

  const runs: number[] = [];
  const block = (ms: number, ...payloads: number[]): undefined => {
    runs.push(...payloads);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
  };
  const handlers = defineHandlers(queue, db, {
    quick({ payload }) {
      // The first jobs are claimed one by one, which would take half a minute at a distance.
      if (payload === 60) pooler?.addLatency();
      runs.push(payload);
    },
    plain: ({ payload }) => block(BLOCK_MS, payload),
    ordered: ({ payload }) => block(BLOCK_MS, payload),
    limited: ({ payload }) => block(BLOCK_MS, payload),
    batched: {
      batch: { max: 2 },
      run: ({ jobs }) => block(BLOCK_MS, ...jobs.map(({ payload }) => payload)),
    },
    async awaiting({ payload }) {
      await db.execute(sql`select 1`);
      block(BLOCK_MS, payload);
    },
    async committing({ payload, commit }) {
      block(BLOCK_MS, payload);
      await commit(async (tx) => void (await tx.execute(sql`select 1`)));
    },
    async durable({ payload, step }) {
      await step("first", () => block(BLOCK_MS / 2));
      await step("second", () => block(BLOCK_MS / 2, payload));
    },
  });
  const instrumentation = fixture.spy.listener;
  const settings = { queue, db, handlers, instrumentation, concurrency: 1 };
  if (runner === "drain") await createDrain({ ...settings, maxDuration: { minutes: 5 } }).now();
  else {
    const worker = createWorker({ ...settings, throughPooler: isDistant });
    await worker.start();
    await waitUntil(
      "all jobs are done",
      async () =>
        (await fixture.rows("select from queue_jobs where status <> 'done'")).length === 0,
      { intervalMs: 200 },
    );
    await worker.stop();
  }

  expect(runs.toSorted((a, b) => a - b)).toEqual(items.map(({ payload }) => payload));
  expect(await fixture.rows("select distinct id from expired")).toHaveLength(0);
  expect(fixture.spy.all("lease.lost")).toHaveLength(0);
});
