import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { createEventSpy, type EventSpy } from "../../support/events.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({ jobs: defineJobs({ note: defineJob({ payload: z.object({}) }) }) });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const startWorker = async (...extraSpies: EventSpy[]) => {
  const worker = createWorker({
    queue,
    db: fixture.db,
    instrumentation: [fixture.spy, ...extraSpies].map(({ listener }) => listener),
    handlers: { note: () => undefined },
  });
  await worker.start();
  return worker;
};

test("prunes past 100,000 jobs referenced by a foreign key, and reports the violation once", async () => {
  await fixture.rows(
    'create table "Ho.lders" (id int, "job id" bigint references queue_jobs (id), queue text)',
  );
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
     select 'default', case when n % 11 = 0 then 'free' else 'held' end, '{}', 'done', 'done', now() - interval '40 days' + n * interval '1 ms'
     from generate_series(1, 110000) as n`,
  );
  await fixture.rows(
    `insert into "Ho.lders" ("job id") select id from queue_jobs where name = 'held'`,
  );
  await fixture.rows('create index on "Ho.lders" ("job id")');
  await using _ = await startWorker();
  const findUnreferenced = () => fixture.rows("select from queue_jobs where name = 'free' limit 1");
  await waitUntil(
    "all unreferenced jobs are pruned",
    async () => (await findUnreferenced()).length === 0,
    {
      timeoutMs: 60_000,
    },
  );
  expect(await fixture.rows("select from queue_jobs")).toHaveLength(100_000);
  expect(fixture.spy.all("statement.errored")).toMatchObject([
    { statement: "prune", error: { code: "23503", message: expect.stringContaining("Ho.lders") } },
  ]);
  await fixture.rows('drop table "Ho.lders"');
}, 90_000);

test("two workers prune 40,000 jobs without errors, even if one stops midway", async () => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
     select 'elsewhere', 'old', '{}', outcome, outcome, now() - interval '40 days'
     from unnest(array['done', 'failed', 'cancelled']) as outcome, generate_series(1, 13334)`,
  );
  const stoppedSpy = createEventSpy();
  const [stopped, other] = await Promise.all([startWorker(stoppedSpy), startWorker()]);
  await stoppedSpy.next("jobs.pruned");
  const before = stoppedSpy.all("jobs.pruned").length;
  await stopped.stop();
  // The stopping worker finishes the statement in flight and sends no more.
  expect(stoppedSpy.all("jobs.pruned").length - before).toBeLessThanOrEqual(1);
  const getCounts = () => fixture.spy.all("jobs.pruned").map(({ count }) => count);
  const getTotal = () => getCounts().reduce((sum, count) => sum + count, 0);
  // An empty table is too early: the event follows the deletion of the jobs' steps and output.
  await waitUntil("all jobs are reported as pruned", () => getTotal() >= 40_002, {
    timeoutMs: 20_000,
  });
  await other.stop();
  expect(await fixture.rows("select from queue_jobs limit 1")).toEqual([]);
  expect(getTotal()).toBe(40_002);
  expect(Math.max(...getCounts())).toBeLessThanOrEqual(1_000);
  expect(fixture.spy.all("statement.errored")).toEqual([]);
});
