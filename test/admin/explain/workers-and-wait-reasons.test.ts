import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { admin, queue } from "../fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const getReasons = async (id: number) =>
  (await admin.explainJob(fixture.db, id))?.map(({ reason }) => reason);

test("listWorkers returns live and dead workers with their queues and job names", async () => {
  await fixture.rows(
    `insert into queue_workers (id, queues, names, poll_interval_ms, started_at, seen_at)
     values ('host:1:gone', '{mails}', '{mail}', 1000, now() - interval '1 hour', now() - interval '1 minute')`,
  );
  await using worker = createWorker({
    queue,
    db: fixture.db,
    only: ["mail"],
    instrumentation: fixture.spy.listener,
    handlers: { mail: () => ({ messageId: "1" }) },
  });
  await worker.start();
  const { workerId } = await fixture.spy.next("worker.started");
  const { id } = await queue.enqueueNow(fixture.db, "mail", {});
  await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  // The worker may write its row shortly after its first job finishes.
  await expect.poll(() => admin.listWorkers(fixture.db)).toHaveLength(2);
  expect(await admin.listWorkers(fixture.db)).toEqual([
    expect.objectContaining({
      id: "host:1:gone",
      queues: ["mails"],
      names: ["mail"],
      isAlive: false,
    }),
    {
      id: workerId,
      queues: ["mails"],
      names: ["mail"],
      startedAt: expect.any(Date),
      seenAt: expect.any(Date),
      isAlive: true,
    },
  ]);
});

test("explainJob ignores delayed jobs of higher priority when it counts the jobs ahead in the queue", async () => {
  await fixture.rows(
    "insert into queue_workers (id, queues, names, poll_interval_ms) values ('host:1:a', '{mails}', '{mail}', 1000)",
  );
  const insert = (count: number, priority: number, due: string) =>
    fixture.rows<{ id: number }>(
      `insert into queue_jobs (queue, name, payload, priority, available_at)
       select 'mails', 'mail', '{}', $2, now() + $3::interval from generate_series(1, $1::int) returning id::int`,
      [count, priority, due],
    );
  const describeJobsAhead = async (id = 0) =>
    (await admin.explainJob(fixture.db, id))?.[0]?.text.replace(/^.*; /, "");
  await insert(10_000, 4, "1 day");
  const [first] = await insert(1, 5, "-2 minutes");
  expect(await describeJobsAhead(first?.id)).toBe("it is next for its queue.");
  // Add a job with a higher priority, a job that is due earlier, and a job that is due later.
  await insert(1, 4, "-1 hour");
  await insert(1, 5, "-1 hour");
  await insert(1, 5, "0 hours");
  const [last] = await insert(1, 5, "-1 minute");
  expect(await describeJobsAhead(last?.id)).toBe("due jobs ahead of it for its queue: at least 3.");
  await insert(10_001, 3, "-1 minute");
  expect(await describeJobsAhead(last?.id)).toBe(
    "due jobs ahead of it for its queue: at least 10,004.",
  );
});

test("explainJob reports a missing worker, jobs ahead, a blocked ordering key and a paused queue", async () => {
  const [head, next] = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, ordering_key, blockers)
     values ('mails', 'mail', '{}', 'a', 0), ('mails', 'mail', '{}', 'a', 1), ('mails', 'mail', '{}', null, 0) returning id::int`,
  );
  const last = Number(next?.id) + 1;
  expect(await getReasons(last)).toEqual(["unserved"]);
  await fixture.rows(
    "insert into queue_workers (id, queues, names, poll_interval_ms) values ('host:1:a', '{mails}', '{mail}', 1000)",
  );
  expect(await admin.explainJob(fixture.db, last)).toEqual([
    { reason: "due", text: expect.stringContaining("due jobs ahead of it for its queue: 1") },
  ]);
  expect(await admin.explainJob(fixture.db, Number(next?.id))).toEqual([
    { reason: "blocked", text: expect.stringContaining(`Waiting for job ${head?.id}, `) },
  ]);
  await admin.pauseQueue(fixture.db, "mails");
  expect(await getReasons(last)).toEqual(["paused"]);
  await fixture.rows("update queue_workers set queues = '{reports}'");
  expect(await getReasons(last)).toEqual(["paused", "unserved"]);
  expect(await getReasons(999_999)).toBeUndefined();
  await expect(admin.explainJob(fixture.db, 0)).rejects.toMatchObject({ code: "INVALID_OPTION" });
});
