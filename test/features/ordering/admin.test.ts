import { FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { describe, expect, test } from "vitest";
import { createGate } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { createRunLog, pause, queue, useOrderingFixture } from "./fixture.js";

const suite = useOrderingFixture();

describe("admin operations on ordered jobs", () => {
  test("getJob and countJobs report blocked jobs", async () => {
    const admin = createAdmin({ queue });
    const first = await suite.move("a", 1);
    const second = await suite.move("a", 2);
    expect(await admin.getJob(suite.fixture.db, first.id)).toMatchObject({
      orderingKey: "a",
      isBlocked: false,
    });
    expect(await admin.getJob(suite.fixture.db, second.id)).toMatchObject({
      orderingKey: "a",
      isBlocked: true,
    });
    expect(await admin.countJobs(suite.fixture.db)).toMatchObject([
      { name: "move", due: 1, blocked: 1 },
    ]);
  });

  test("cancelling the first job of a key unblocks the next", async () => {
    const gate = createGate();
    const log = createRunLog(({ n }) => (n === 0 ? gate.opened : Promise.resolve()));
    const admin = createAdmin({ queue });
    const { id } = await suite.fixture.db.transaction((tx) =>
      queue.enqueue(tx, "move", { account: "a", n: 1 }, { delay: { hours: 1 } }),
    );
    await suite.move("a", 2);
    await using worker = suite.createWorker(log.handlers);
    await worker.start();
    await pause(300);
    expect(log.started).toEqual([]);
    expect(await admin.cancel(suite.fixture.db, id)).toBe("cancelled");
    await suite.waitForDone(1, 4_000);
    expect(log.startedFor("a")).toEqual([2]);
  });

  test("a requeued job waits for the running job with the same key", async () => {
    const gate = createGate();
    const log = createRunLog(async ({ n }) => {
      if (n === 1 && log.startedFor("a").length === 1) throw new FailJob("once");
      if (n === 2) await gate.opened;
    });
    const admin = createAdmin({ queue });
    const { id } = await suite.move("a", 1);
    await suite.move("a", 2);
    await suite.move("a", 3);
    await using worker = suite.createWorker(log.handlers);
    await worker.start();
    await waitUntil("the second job is running", () => log.startedFor("a").length === 2);
    expect(await admin.requeue(suite.fixture.db, id)).toBe("requeued");
    expect(await admin.runNow(suite.fixture.db, id)).toBe("blocked");
    await pause(300);
    expect(log.startedFor("a")).toEqual([1, 2]);
    gate.open();
    await suite.waitForDone(3);
    // The requeued job runs before job 3 because it was enqueued earlier.
    expect(log.startedFor("a")).toEqual([1, 2, 1, 3]);
    expect(log.overlaps).toEqual([]);
  });
});

describe("drainJobs with ordering keys", () => {
  test("runs all jobs of a key sequentially, regardless of concurrency", async () => {
    const log = createRunLog(() => pause(5));
    for (let n = 0; n < 5; n += 1) await suite.move("a", n);
    await suite.fixture.db.transaction((tx) =>
      queue.enqueue(tx, "move", { account: "b", n: 1 }, { delay: { minutes: 1 } }),
    );
    await suite.move("b", 2);
    const drain = { queue, db: suite.fixture.db, handlers: log.handlers, concurrency: 4 };
    expect((await drainJobs(drain)).done).toHaveLength(5);
    expect(log.startedFor("a")).toEqual([0, 1, 2, 3, 4]);
    expect((await drainJobs({ ...drain, runsScheduled: true })).done).toHaveLength(2);
    expect(log.startedFor("b")).toEqual([1, 2]);
    expect(log.overlaps).toEqual([]);
  });

  test("returns if the remaining jobs are blocked by a delayed job", async () => {
    const log = createRunLog();
    await suite.fixture.db.transaction((tx) =>
      queue.enqueue(tx, "move", { account: "b", n: 1 }, { delay: { minutes: 1 } }),
    );
    await suite.move("b", 2);
    await drainJobs({ queue, db: suite.fixture.db, handlers: log.handlers });
    expect(log.started).toEqual([]);
  });
});
