import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import type { LimitedRequest } from "../../../src/features/limits/sql.js";
import { doneItem, settleAndClaim } from "../../features/ordering/successors-fixture.js";
import { claimRequest } from "../../support/claims.js";
import { createGate } from "../../support/fixture.js";
import { openClaimsFixture } from "./fixture.js";

const MIB = 2 ** 20;
const { database, claim } = await openClaimsFixture();
const { pool } = database;
const db = drizzle(pool);
// Copying a stored value does not compress it again.
await pool.query(`
  create table samples (kind text, payload jsonb);
  insert into samples values ('small', '""'), ('large', to_jsonb(repeat('x', ${MIB}))), ('inline', to_jsonb(repeat('x', ${MIB / 16})));
  insert into samples select 'incompressible', to_jsonb(string_agg(md5(n::text), '')) from generate_series(1, ${MIB / 32}) as n`);
beforeEach(async () => void (await pool.query("delete from queue_jobs; delete from queue_limits")));
afterAll(() => database.drop());

/** Inserts copies of a sample payload. `columns` maps names to SQL, in which `n` counts the jobs. */
async function insert(
  kind: string,
  count: number,
  columns: Record<string, string> = {},
): Promise<void> {
  const all = { queue: "'default'", name: "'report'", payload: "payload", ...columns };
  await pool.query(
    `insert into queue_jobs (${Object.keys(all).join()})
     select ${Object.values(all).join()} from samples, generate_series(1, $2::int) as n where kind = $1`,
    [kind, count],
  );
}

const countJobs = async (condition: string): Promise<number | null> =>
  (await pool.query(`select from queue_jobs where ${condition}`)).rowCount;

const scan = { lookbackMs: null, exclusive: false, maxPoisonSuspects: 1 };
const limit = { queue: "default", running: 1_000, starts: null, perMs: null };

test.each<[string, Partial<LimitedRequest>]>([
  ["a plain claim", {}],
  ["a claim for free slots", { free: 1_200, prefetch: 0 }],
  ["a bulk claim", { hasBacklog: true }],
  ["a scan", { scan }],
  ["a claim for a batch handler", { batchSizes: new Map([["report", 1_000]]) }],
  ["a limited claim", { limit }],
  ["a per-key claim", { scan, limit: { ...limit, perKey: 1_000 } }],
])("%s stops at 16 MiB of payloads, and leaves the other jobs untouched", async (_, options) => {
  const request = { free: 2, prefetch: 1_200, ...options };
  // The first claim creates the queue's row in the limits table.
  if (options.limit) await claim(request);
  const columns = options.limit?.perKey ? { fair_key: "'a'", line_checked_at: "now()" } : {};
  await insert("small", 300, columns);
  await insert("large", 17, columns);
  await insert("small", 5, columns);

  const first = await claim(request);
  expect([first.jobs.length, first.isFull]).toEqual([316, true]);
  expect(await countJobs("attempts = 0 and lease_version = 0")).toBe(6);
  const second = await claim(request);
  expect([second.jobs.length, second.isFull]).toEqual([6, false]);
});

test.each([
  ["incompressible", 16],
  ["inline", 256],
])("%s payloads count with their uncompressed size", async (kind, fitting) => {
  await insert(kind, fitting + 1);
  expect((await claim({ prefetch: 1_200 })).jobs.length).toBe(fitting);
});

test("a payload that exceeds the budget is claimed alone", async () => {
  await insert("small", 1, { payload: `to_jsonb(repeat('x', ${17 * MIB}))` });
  await insert("small", 1);
  expect((await claim()).jobs.length).toBe(1);
});

test.each([
  ["successors stop at 16 MiB of payloads", 0, 16],
  ["no successor overtakes the due jobs that exceed the budget", 17, 0],
])("%s", async (_, dueJobs, successors) => {
  await insert("small", 20, { ordering_key: "n" });
  await insert("large", 20, { ordering_key: "n", blockers: "1" });
  const done = (await claim({ free: 20 })).jobs.map((job) => doneItem(job));
  await insert("large", dueJobs);
  const result = await settleAndClaim(drizzleExecutor(db), done, claimRequest({ prefetch: 1_200 }));
  expect([result.jobs.length, result.successors?.length]).toEqual([16, successors]);
});

test("a worker that has been running small jobs prefetches at most 40 MiB of large ones", async () => {
  await insert("small", 3_000);
  await insert("large", 80, { name: "'large'" });
  const job = defineJob({ payload: z.string() });
  const finished = createGate();
  const waiting = new Set<number>();
  let [peakMiB, done] = [0, 0];
  await using worker = createWorker({
    queue: createQueue({ jobs: { report: job, large: job } }),
    db,
    concurrency: 4,
    handlers: { report: () => undefined, large: ({ job }) => void waiting.delete(job.id) },
    instrumentation: {
      event(event) {
        if (event.type === "job.claimed" && event.jobName === "large")
          peakMiB = Math.max(peakMiB, waiting.add(event.jobId).size);
        if (event.type === "job.released") waiting.delete(event.jobId);
        if (event.type === "job.done" && ++done === 3_080) finished.open();
      },
    },
  });
  await worker.start();
  await finished.opened;
  // Two claims in flight, 4 MB of waiting jobs, and one job per slot.
  expect(peakMiB).toBeLessThanOrEqual(40);
  expect(await countJobs("status = 'done' and attempts = 1")).toBe(3_080);
});
