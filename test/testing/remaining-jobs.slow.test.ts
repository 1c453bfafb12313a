import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../src/db/executor.js";
import { findRemainingJobs } from "../../src/testing/drain-log.js";
import { createEventSpy } from "../support/events.js";
import { type Fixture, openFixture } from "../support/fixture.js";

const payload = z.object({});
const queue = createQueue({
  jobs: defineJobs({
    first: defineJob({ payload }),
    second: defineJob({ payload, queue: "seconds" }),
    foreign: defineJob({ payload }),
  }),
});
const served = { names: ["first", "second"], queues: ["default", "seconds", "paused"] };
const ROW_COUNT = 300;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

/**
 * SQL that inserts jobs in random states, including rare ones. `seed` seeds PostgreSQL's
 * `random()`.
 */
const insertRandomJobsSql = (seed: number) => `
  with dice as (
    select n, setseed(case n when 1 then ${seed} end), random() as a, random() as b, random() as c,
      random() as d, random() as e, random() as f, random() as g, random() as h
    from generate_series(1, ${ROW_COUNT}) as n order by n
  ), kind as (
    select *, case when a < 0.5 then 'queued' when a < 0.9 then 'running' when a < 0.95 then 'done' else 'cancelled' end as status
    from dice
  )
  insert into queue_jobs (name, queue, payload, priority, status, outcome, finished_at, max_attempts, attempts,
    expired_leases, lease_version, lease_until, locked_by, blockers, available_at, cancel_requested_at)
  select
    (array['first', 'second', 'foreign'])[1 + floor(b * 3)],
    (array['default', 'seconds', 'paused', 'unserved'])[1 + floor(c * 4)],
    '{}', floor(d * 10), status,
    case when status in ('done', 'cancelled') then status end,
    case when status in ('done', 'cancelled') then now() end,
    3, case when e < 0.2 then 3 else floor(e * 4) end, case when f < 0.1 then 2 else 0 end, 3,
    case when status = 'running' then now() + case when g < 0.6 then interval '-1 second' else interval '1 hour' end end,
    case when status = 'running' then 'another' end,
    case when h < 0.1 then 1 else 0 end,
    now() + case when g < 0.5 then interval '-1 minute' when g < 0.55 then '-1 day' when g < 0.9 then interval '1 hour' else '1 day' end,
    case when status = 'running' and h > 0.8 then now() end
  from kind`;

test.each([0.1, 0.4, 0.9])(
  "the jobs that drainJobs counts as remaining are exactly those that a worker claims (seed %d)",
  async (seed) => {
    await fixture.clear();
    await fixture.rows(insertRandomJobsSql(seed));
    await fixture.rows("insert into queue_controls (queue, paused_at) values ('paused', now())");
    const options = { ...served, workerId: "nobody", limit: ROW_COUNT };
    const { count, first } = await findRemainingJobs(
      drizzleExecutor(fixture.db),
      queue.tables,
      options,
    );
    const remaining = first.map(({ id }) => id).toSorted((a, b) => a - b);
    expect(remaining).toHaveLength(count);
    expect(count).toBeGreaterThan(20);

    const spy = createEventSpy();
    const worker = createWorker({
      queue,
      db: fixture.db,
      only: ["first", "second"],
      queues: served.queues,
      handlers: { first: () => undefined, second: () => undefined },
      pollInterval: { milliseconds: 10 },
      instrumentation: spy.listener,
    });
    await worker.start();
    // The claim itself fails a job whose lease expired on its last attempt, without a job.claimed
    // event.
    const claimed = () => {
      const ended = spy.all("lease.expired").filter(({ retried }) => !retried);
      const ids = [...spy.all("job.claimed"), ...ended].map(({ jobId }) => jobId);
      return ids.toSorted((a, b) => a - b);
    };
    await expect.poll(() => claimed().length).toBeGreaterThanOrEqual(count);
    // Wait for the worker's periodic scan (about once a second), which must find no further jobs.
    await new Promise((resolve) => {
      setTimeout(resolve, 1_500);
    });
    await worker.stop();
    expect(claimed()).toEqual(remaining);
    expect(
      (await findRemainingJobs(drizzleExecutor(fixture.db), queue.tables, options)).count,
    ).toBe(0);
  },
);

test("findRemainingJobs includes a waiting job whose message was sent but not yet delivered", async () => {
  await fixture.clear();
  const [parent] = await fixture.rows<{ id: number }>(
    `with job as (
       insert into queue_jobs (queue, name, payload, available_at) values ('default', 'first', '{}', 'infinity') returning id
     ), step as (
       insert into queue_steps (job_id, kind, name, message, key) select id, 'message', 'approved', 'approved', 'ada' from job
     ) select id::int from job`,
  );
  const remaining = () =>
    findRemainingJobs(drizzleExecutor(fixture.db), queue.tables, {
      ...served,
      workerId: "nobody",
      limit: ROW_COUNT,
    });
  expect((await remaining()).count).toBe(0);
  await fixture.rows(
    "insert into queue_messages (name, key, value) values ('approved', 'ada', '1')",
  );
  expect(await remaining()).toEqual({
    count: 1,
    first: [{ id: parent?.id, name: "first", state: "due" }],
  });
});
