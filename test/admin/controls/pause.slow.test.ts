import { setTimeout as sleep } from "node:timers/promises";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({ n: z.number() });
const queue = createQueue({
  jobs: defineJobs({
    mail: defineJob({
      payload,
      queue: "mails",
      backoff: { seconds: 0 },
      lease: { milliseconds: 600 },
    }),
    report: defineJob({ payload, queue: "reports" }),
    // Uses the default lease. On a slow machine a thousand 600 ms leases might expire, and no
    // worker reclaims jobs from a paused queue.
    letter: defineJob({ payload, queue: "mails" }),
  }),
});
const admin = createAdmin({ queue });
type Handlers = { [N in "mail" | "report"]?: HandlerFor<typeof queue, N, Fixture["db"]> };

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** By default the worker polls so rarely that only a notification can wake it. */
const createTestWorker = (
  handlers: Handlers = {},
  pollIntervalMs = 60_000,
  throughPooler = false,
) =>
  createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: pollIntervalMs },
    throughPooler,
    instrumentation: fixture.spy.listener,
    handlers: { mail: () => {}, report: () => {}, letter: () => {}, ...handlers },
  });

const enqueue = (name: "mail" | "report" | "letter", n = 0) =>
  fixture.db.transaction((tx) => queue.enqueueMany(tx, [{ name, payload: { n } }]));
const statuses = async (name: "mail" | "report" | "letter") => {
  const rows = await fixture.rows<{ status: string }>(
    "select status from queue_jobs where name = $1 order by id",
    [name],
  );
  return rows.map(({ status }) => status);
};

describe("paused queues", () => {
  test("a paused queue runs no jobs until it is resumed, even after a worker restart", async () => {
    const order: number[] = [];
    const first = createTestWorker({ mail: ({ payload: { n } }) => void order.push(n) });
    await first.start();
    expect(await admin.pauseQueue(fixture.db, "mails")).toBe("paused");
    for (let n = 1; n <= 3; n += 1) await enqueue("mail", n);
    await enqueue("report");
    await fixture.spy.next("job.done", ({ jobName }) => jobName === "report");
    await first.stop();

    await using second = createTestWorker({ mail: ({ payload: { n } }) => void order.push(n) });
    await second.start();
    await enqueue("mail", 4);
    await enqueue("report");
    await fixture.spy.next("job.done", ({ jobName }) => jobName === "report");
    expect(await statuses("mail")).toEqual(["queued", "queued", "queued", "queued"]);

    expect(await admin.resumeQueue(fixture.db, "mails")).toBe(true);
    for (let n = 1; n <= 4; n += 1)
      await fixture.spy.next("job.done", ({ jobName }) => jobName === "mail");
    expect(order).toEqual([1, 2, 3, 4]);
  });

  test("a running job continues during the pause, and its retry runs on resume", async () => {
    const gate = createGate();
    let runs = 0;
    await using worker = createTestWorker({
      mail: async () => {
        runs += 1;
        if (runs > 1) return;
        await gate.opened;
        throw new Error("no luck");
      },
    });
    await worker.start();
    await enqueue("mail");
    await fixture.spy.next("job.started");
    await admin.pauseQueue(fixture.db, "mails");
    // Leases are still renewed during the pause.
    await fixture.spy.next("leases.renewed");
    gate.open();
    await fixture.spy.next("attempt.errored");
    await waitUntil(
      "the job is queued again",
      async () => (await statuses("mail"))[0] === "queued",
    );
    await admin.resumeQueue(fixture.db, "mails");
    expect(await fixture.spy.next("job.done")).toMatchObject({ attempt: 2 });
  });

  test.each([
    ["it is notified of the pause", 60_000, false],
    ["its next claim detects the pause", 30, true],
  ])(
    "a worker releases prefetched jobs without using an attempt when %s",
    async (_, pollIntervalMs, pooled) => {
      const gate = createGate();
      const started: number[] = [];
      let isResumed = false;
      await using worker = createWorker({
        queue,
        db: fixture.db,
        only: ["letter"],
        concurrency: 2,
        pollInterval: { milliseconds: pollIntervalMs },
        throughPooler: pooled,
        instrumentation: fixture.spy.listener,
        handlers: {
          letter: async ({ payload: { n } }) => {
            started.push(n);
            // Fast jobs make the worker prefetch more. Thousands remain after the first 400.
            if (n <= 400 || isResumed) return;
            await gate.opened;
            // Without this delay, the prefetched jobs might all finish before the next claim
            // returns.
            await new Promise((resolve) => {
              setTimeout(resolve, 5);
            });
          },
        },
      });
      // Open the gate before the worker is disposed. Otherwise its shutdown would time the test out
      // and hide the real failure.
      using _opened = { [Symbol.dispose]: gate.open };
      // More jobs than the worker prefetches: behind a pooler, it needs another claim to detect the
      // pause.
      const items = Array.from({ length: 3_000 }, (__, n) => ({
        name: "letter" as const,
        payload: { n },
      }));
      await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
      await worker.start();
      const countRunning = async () =>
        (await statuses("letter")).filter((status) => status === "running").length;
      await waitUntil(
        "slow jobs fill the slots and more jobs are prefetched",
        async () => started.length > 401 && (await countRunning()) > 2,
      );
      await admin.pauseQueue(fixture.db, "mails");
      // Without notifications, the worker detects the pause only once it has capacity to claim
      // again.
      if (pooled) gate.open();
      await waitUntil("the prefetched jobs are released", async () => (await countRunning()) <= 2);
      gate.open();
      await waitUntil("no job is running", async () => (await countRunning()) === 0);
      const count = started.length;
      expect(
        await fixture.rows("select from queue_jobs where status = 'queued' and attempts <> 0"),
      ).toEqual([]);
      expect(fixture.spy.all("queue.paused")).toMatchObject([{ queue: "mails" }]);
      await admin.resumeQueue(fixture.db, "mails");
      await fixture.spy.next("queue.resumed");
      isResumed = true;
      // Count events, because polling 3,000 rows would take CPU time away from the worker.
      await waitUntil("all jobs are done", () => fixture.spy.all("job.done").length === 3_000);
      expect(new Set(await statuses("letter"))).toEqual(new Set(["done"]));
      expect(count).toBeLessThan(3_000);
      expect(started).toHaveLength(3_000);
    },
  );

  test("jobs prefetched before a pause start as soon as the queue resumes, without waiting for the poll interval", async () => {
    const gate = createGate();
    let started = 0;
    await using worker = createWorker({
      queue,
      db: fixture.db,
      only: ["letter"],
      concurrency: 2,
      pollInterval: { minutes: 1 },
      handlers: {
        letter: async () => {
          started += 1;
          if (started > 400) await gate.opened;
        },
      },
    });
    await worker.start();
    // Once this job starts, the worker has scanned the whole queue and its scan cursors are near
    // the current time.
    await enqueue("letter");
    await waitUntil("the first job has started", async () => started === 1);
    const items = Array.from({ length: 3_000 }, (_, n) => ({
      name: "letter" as const,
      payload: { n },
    }));
    await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
    const countRunning = async () =>
      (await statuses("letter")).filter((status) => status === "running").length;
    await waitUntil(
      "slow jobs fill the slots and more jobs are prefetched",
      async () => started > 401 && (await countRunning()) > 2,
    );
    await admin.pauseQueue(fixture.db, "mails");
    await waitUntil("the prefetched jobs are released", async () => (await countRunning()) <= 2);
    gate.open();
    await waitUntil("no job is running", async () => (await countRunning()) === 0);
    expect(started).toBeLessThan(3_000);
    // Simulate a long pause: backdate the released jobs so that a scan of recent jobs misses them.
    const released = await fixture.rows(
      "update queue_jobs set available_at = now() - interval '5 minutes' where status = 'queued' and lease_version > 0 returning id",
    );
    expect(released.length).toBeGreaterThan(0);
    await admin.resumeQueue(fixture.db, "mails");
    await waitUntil(
      "all jobs are done",
      async () => (await statuses("letter")).every((status) => status === "done"),
      {
        timeoutMs: 20_000,
      },
    );
  });

  test("jobs with expired leases are not reclaimed until the queue is resumed", async () => {
    await enqueue("mail");
    await fixture.rows(
      "update queue_jobs set status = 'running', attempts = 1, lease_version = 1, lease_until = now() - interval '1 s'",
    );
    await admin.pauseQueue(fixture.db, "mails");
    await using worker = createTestWorker({}, 30);
    await worker.start();
    for (let nth = 0; nth < 3; nth += 1) {
      await enqueue("report");
      await fixture.spy.next("job.done");
    }
    expect(await statuses("mail")).toEqual(["running"]);
    await admin.resumeQueue(fixture.db, "mails");
    expect(await fixture.spy.next("job.done")).toMatchObject({ jobName: "mail", attempt: 2 });
  });

  test("pause and resume work through a pooler, without LISTEN", async () => {
    await admin.pauseQueue(fixture.db, "mails");
    await using worker = createTestWorker({}, 30, true);
    await worker.start();
    await enqueue("mail");
    await enqueue("report");
    await fixture.spy.next("job.done", ({ jobName }) => jobName === "report");
    expect(await statuses("mail")).toEqual(["queued"]);
    await admin.resumeQueue(fixture.db, "mails");
    await fixture.spy.next("job.done", ({ jobName }) => jobName === "mail");
  });

  test("a worker does not emit queue.resumed for a paused queue when it runs jobs from another queue", async () => {
    await using worker = createTestWorker();
    await worker.start();
    await enqueue("report");
    await fixture.spy.next("job.done");
    await admin.pauseQueue(fixture.db, "mails");
    await fixture.spy.next("queue.paused");
    // A worker that has just registered polls frequently for a second.
    await sleep(2_500);
    for (let n = 0; n < 5; n += 1) {
      await enqueue("report");
      await fixture.spy.next("job.done");
    }
    expect(fixture.spy.all("queue.paused")).toHaveLength(1);
    expect(fixture.spy.all("queue.resumed")).toEqual([]);
  });

  test("a worker still serves a queue at the moment when it is resumed", async () => {
    await admin.pauseQueue(fixture.db, "mails");
    const { id } = await queue.enqueueNow(fixture.db, "mail", { n: 1 });
    await using worker = createTestWorker();
    await worker.start();
    await fixture.spy.next("queue.paused");
    const readSeenAt = async () => Number((await admin.listWorkers(fixture.db))[0]?.seenAt ?? 0);
    await waitUntil("the worker has registered", async () => (await readSeenAt()) > 0);
    // Any pause makes the worker write its row again.
    const seenAt = await readSeenAt();
    await admin.pauseQueue(fixture.db, "other");
    await waitUntil("the worker has written its row", async () => (await readSeenAt()) > seenAt);
    // The worker cannot react before the commit.
    await fixture.db.transaction(async (tx) => {
      await admin.resumeQueue(tx, "mails");
      expect(await admin.explainJob(tx, id)).toMatchObject([{ reason: "due" }]);
      expect(await admin.listWorkers(tx)).toMatchObject([{ queues: ["mails", "reports"] }]);
    });
    await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  });
});

describe("pauseQueue and resumeQueue", () => {
  test("both report whether anything changed, and listPausedQueues returns the pause time", async () => {
    const before = Date.now();
    expect(await admin.resumeQueue(fixture.db, "mails")).toBe(false);
    expect(await admin.pauseQueue(fixture.db, "mails")).toBe("paused");
    const paused = await admin.listPausedQueues(fixture.db);
    expect(paused).toEqual([{ queue: "mails", pausedAt: expect.any(Date) }]);
    expect(Math.abs(Number(paused[0]?.pausedAt) - before)).toBeLessThan(10_000);
    expect(await admin.pauseQueue(fixture.db, "mails")).toBe("unchanged");
    expect(await admin.listPausedQueues(fixture.db)).toEqual(paused);
    // No definition, job or worker uses this queue name, so it may be a typo.
    expect(await admin.pauseQueue(fixture.db, "a \"queue\", 'quoted'")).toBe("paused_unknown");
    expect(await admin.resumeQueue(fixture.db, "mails")).toBe(true);
    expect(
      (await admin.listPausedQueues(fixture.db)).map(({ queue: queueName }) => queueName),
    ).toEqual(["a \"queue\", 'quoted'"]);
  });

  test("pauseQueue does not report a queue as unknown if a stored job or a registered worker uses it", async () => {
    await queue.enqueueNow(fixture.db, "mail", { n: 1 }, { queue: "urgent" });
    expect(await admin.pauseQueue(fixture.db, "urgent")).toBe("paused");
    await fixture.rows(
      "insert into queue_workers (id, queues, names, poll_interval_ms) values ('w', '{vip}', '{}', 1000)",
    );
    expect(await admin.pauseQueue(fixture.db, "vip")).toBe("paused");
    expect(await admin.pauseQueue(fixture.db, "mail")).toBe("paused_unknown");
  });

  test("resumeQueue deletes the row that recorded the pause", async () => {
    await admin.pauseQueue(fixture.db, "mails");
    await admin.resumeQueue(fixture.db, "mails");
    expect(await fixture.rows("select from queue_controls")).toEqual([]);
  });

  test("a pause takes effect when the caller's transaction commits", async () => {
    await using worker = createTestWorker({}, 30);
    await worker.start();
    await fixture.db.transaction(async (tx) => {
      await admin.pauseQueue(tx, "mails");
      await queue.enqueueNow(fixture.db, "mail", { n: 1 });
      await fixture.spy.next("job.done");
    });
    await enqueue("mail", 2);
    await enqueue("report");
    await fixture.spy.next("job.done", ({ jobName }) => jobName === "report");
    expect(await statuses("mail")).toEqual(["done", "queued"]);
  });

  test.each(["", "x".repeat(129), 7])("both reject the invalid queue name %j", async (name) => {
    for (const call of [admin.pauseQueue, admin.resumeQueue])
      await expect(call(fixture.db, name as string)).rejects.toMatchObject({
        code: "INVALID_OPTION",
      });
  });
});
