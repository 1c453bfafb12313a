import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: defineJobs({
    // The fraction is deliberate: the SQL only accepts whole milliseconds.
    work: defineJob({ payload: z.object({ n: z.number() }), lease: { milliseconds: 20_000.5 } }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(`
    create function refuse() returns trigger language plpgsql as $$
      begin raise exception 'this one never'; end $$;
    create trigger refuse before update on queue_jobs for each row
      when (new.status = 'done' and new.payload ->> 'n' = '13') execute function refuse()`);
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const createTestWorker = () =>
  createWorker({
    queue,
    db: fixture.db,
    handlers: { work: () => {} },
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
  });

const insertAt = (availableAt: string) =>
  fixture.rows<{ id: string }>(
    `insert into queue_jobs (queue, name, payload, available_at) values ('default', 'work', '{"n": 1}', $1) returning id`,
    [availableAt],
  );

test.each(["infinity", "294276-01-01", "-infinity", "0001-01-01"])(
  "a job due at %s does not block other jobs",
  async (availableAt) => {
    await insertAt(availableAt);
    await using worker = createTestWorker();
    await worker.start();
    const { id } = await queue.enqueueNow(fixture.db, "work", { n: 2 });
    await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
    expect(fixture.spy.all("statement.errored")).toEqual([]);
  },
);

test("runs a job due at -infinity", async () => {
  const [row] = await insertAt("-infinity");
  await using worker = createTestWorker();
  await worker.start();
  expect((await fixture.spy.next("job.done")).jobId).toBe(Number(row?.id));
});

test("fails a job whose completion a trigger rejects, and completes the rest of the batch", async () => {
  const jobs = await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      [11, 12, 13, 14].map((n) => ({ name: "work" as const, payload: { n } })),
    ),
  );
  await using worker = createTestWorker();
  await worker.start();
  for (let done = 0; done < 3; done += 1) await fixture.spy.next("job.done");
  expect(await fixture.spy.next("job.failed")).toMatchObject({
    jobId: jobs[2]?.id,
    error: { code: "OUTCOME_REFUSED" },
  });
});

test("runs jobs normally if an archive table inherits from queue_jobs", async () => {
  await fixture.rows("create table archive () inherits (queue_jobs)");
  await fixture.rows(`insert into archive (id, queue, name, payload, status, outcome, finished_at)
    select -n, 'default', 'work', '{"n": 1}', 'done', 'done', now() from generate_series(1, 50) as n`);
  await using worker = createTestWorker();
  await worker.start();
  for (let n = 0; n < 3; n += 1) {
    const { id } = await queue.enqueueNow(fixture.db, "work", { n });
    await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  }
  expect(fixture.spy.all("statement.errored")).toEqual([]);
  await fixture.rows("drop table archive");
});
