import { createQueue } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { describe, expect, test, vi } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { deliverMessages } from "../../../src/features/steps/sql/wake.js";
import { type Flow, queue, useFlows } from "./fixture.js";

const app = useFlows();
const waitsForApproval: Flow = ({ step }) => step.waitFor("approved", "ada");
const workerOptions = () => ({ db: app.fixture.db, instrumentation: app.fixture.spy.listener });

describe("a message", () => {
  test("is not delivered if its transaction rolls back", async () => {
    await using _ = await app.start(waitsForApproval);
    const id = await app.enqueue();
    await app.fixture.spy.next("job.waits");
    const sending = app.fixture.db.transaction(async (tx) => {
      await queue.send(tx, "approved", "ada", "rolled back");
      tx.rollback();
    });
    await expect(sending).rejects.toThrow("Rollback");
    await app.approve("committed");
    expect(await app.result(id)).toBe("committed");
  });

  test("blocks neither other senders nor the waiting job while it is uncommitted", async () => {
    await using _ = await app.start(waitsForApproval);
    const id = await app.enqueue();
    await app.fixture.spy.next("job.waits");
    await app.fixture.db.transaction(async (tx) => {
      await queue.send(tx, "approved", "ada", "still open");
      await app.approve("committed");
      expect(await app.result(id)).toBe("committed");
    });
  });

  test("reaches every job that waits for it", async () => {
    await using _ = await app.start(waitsForApproval);
    const ids = [await app.enqueue("one"), await app.enqueue("two")];
    for (const _id of ids) await app.fixture.spy.next("job.waits");
    await app.approve();
    expect(await Promise.all(ids.map((id) => app.result(id)))).toEqual(["yes", "yes"]);
  });
});

describe("a suspended job", () => {
  test("still blocks later jobs with the same ordering key", async () => {
    await using _ = await app.start(waitsForApproval);
    const first = await app.enqueue("key");
    await app.fixture.spy.next("job.waits");
    const successor = await app.enqueue("key", "ordered");
    const other = await app.enqueue("other key", "ordered");
    await app.result(other);
    await app.approve();
    await Promise.all([app.result(first), app.result(successor)]);
    const started = app.fixture.spy.all("job.started").map(({ jobId }) => jobId);
    expect(started).toEqual([first, other, first, successor]);
  });

  test("is queued after jobs that were already due when its message arrived", async () => {
    const worker = await app.start(waitsForApproval);
    const waiting = await app.enqueue();
    await app.fixture.spy.next("job.waits");
    await worker.stop();
    const backlog = [await app.enqueue("one", "child"), await app.enqueue("two", "child")];
    await app.approve();
    await deliverMessages(drizzleExecutor(app.fixture.db), tableNames(), 0);
    const due = await app.fixture.rows(
      `select id::int from queue_jobs where available_at <= now() order by available_at`,
    );
    expect(due.map(({ id }) => id)).toEqual([...backlog, waiting]);
  });

  test("frees the queue's only concurrency slot for its child", async () => {
    await using worker = createWorker({
      ...workerOptions(),
      queue: createQueue({ jobs: queue.jobs, limits: { default: { running: 1 } } }),
      only: ["flow", "child"],
      handlers: { flow: ({ step }) => step.job("child", "ada"), child: ({ payload }) => payload },
    });
    const id = await app.enqueue();
    await worker.start();
    expect(await app.result(id)).toBe("ada");
  });
});

test("completing a new step resets the count of expired leases", async () => {
  const id = await app.enqueue("ada", "retried");
  await app.fixture.rows("update queue_jobs set expired_leases = 1");
  await using _ = await app.start(({ step }) => step("one", () => 1));
  await app.result(id);
  expect(await app.fixture.rows("select expired_leases from queue_jobs")).toEqual([
    { expired_leases: 0 },
  ]);
});

test("a worker whose jobs use no steps queries the step tables only once", async () => {
  using query = vi.spyOn(pg.Client.prototype, "query");
  await using worker = createWorker({
    ...workerOptions(),
    queue: createQueue({ jobs: queue.jobs }),
    // The worker repeats that query every 60 polls, so keep the interval long.
    pollInterval: { seconds: 1 },
    only: ["child"],
    handlers: { child: (context) => ({ ...context }).commit(() => "done") },
  });
  await worker.start();
  for (const user of ["a", "b", "c"]) await app.result(await app.enqueue(user, "child"));
  await worker.stop();
  const stepQueries = query.mock.calls
    .map(([statement]) => statement as unknown as pg.QueryConfig)
    .filter(({ text }) => /queue_(steps|messages)/.test(text));
  expect(stepQueries.map(({ name }) => name)).toEqual(["drizzle_queue_has_any_steps"]);
});
