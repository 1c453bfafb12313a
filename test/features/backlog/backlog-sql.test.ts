import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import * as library from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { observeBacklogs } from "drizzle-queue/otel";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { runDoctorChecks } from "../../../src/operator/doctor/run-checks.js";
import { registerTelemetry } from "../../otel/telemetry.js";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import {
  BACKLOG_CASES,
  BACKLOG_FULL_ERROR,
  countQueued,
  createApp,
  fillBacklog,
  isAccepted,
} from "./backlog-cases.js";

const { createQueue, defineJob } = library;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  vi.useRealTimers();
  await fixture.clear();
});
afterAll(() => fixture.close());

const stopClock = () => vi.useFakeTimers({ toFake: ["Date"] });

const seed = (count: number) =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, created_at)
     select 'default', 'plain', '{}', now() - interval '3 hours' from generate_series(1, $1)`,
    [count],
  );

describe("backlog limits", () => {
  test.each(Object.entries(BACKLOG_CASES))("%s", async (_, run) => {
    await expect(run(library, fixture)).resolves.toBeUndefined();
  });

  test.each(DRIVERS)(
    "enforces the limit on a queue's waiting jobs on $driver",
    async ({ open }) => {
      const { db, close } = open(fixture.url);
      onTestFinished(close);
      const app = createApp(library, { jobs: 3, bytes: 10_000 });
      await db.transaction((tx) => fillBacklog(() => app.enqueue(tx, "plain", {})));
      expect(await createAdmin({ queue: app }).listBacklogs(db)).toMatchObject([{ jobs: 3 }]);
    },
  );

  test("an enqueue does not count the queued jobs while the queue is well below its limit", async () => {
    stopClock();
    const sent: string[] = [];
    const db = drizzle(fixture.pool, { logger: { logQuery: (text) => sent.push(text) } });
    const app = createApp(library, { jobs: 100 });
    for (const name of ["plain", "plain", "elsewhere"] as const)
      await app.enqueueNow(db, name as "plain", {});
    expect(sent.map((text) => text.includes("count(*)"))).toEqual([true, false, false]);
    expect(sent[1]).toBe(sent[2]);
  });

  test("a full queue briefly keeps rejecting enqueues without counting its jobs again", async () => {
    stopClock();
    await seed(1_000);
    const app = createApp(library, { jobs: 1_000, bytes: 9_000 }, fixture.spy.listener);
    await expect(app.enqueueNow(fixture.db, "plain", {})).rejects.toThrow(
      'Queue "default" would exceed its backlog limit: 1000 of 1000 jobs and 5000 of 9000 bytes used.',
    );
    await fixture.rows("delete from queue_jobs");
    await expect(app.enqueueNow(fixture.db, "plain", {})).rejects.toMatchObject(BACKLOG_FULL_ERROR);
    vi.advanceTimersByTime(10);
    await app.enqueueNow(fixture.db, "plain", {});
    expect(fixture.spy.all("backlog.full")).toMatchObject([{ bytes: 5_000, isRefused: true }]);
  });

  test("with whenFull: 'report', accepts the jobs and emits backlog.full at most every ten seconds", async () => {
    stopClock();
    const app = createApp(library, { jobs: 1, whenFull: "report" }, fixture.spy.listener);
    for (const ms of [0, 0, 0, 10_000]) {
      vi.advanceTimersByTime(ms);
      await app.enqueueNow(fixture.db, "plain", {});
    }
    expect(await countQueued(fixture)).toBe(4);
    const event = { queue: "default", jobs: 1, bytes: null, isRefused: false };
    expect(fixture.spy.all("backlog.full")).toMatchObject([event, event]);
  });

  test.each(["read committed", "repeatable read"] as const)(
    "an open %s transaction does not block other enqueues",
    async (isolationLevel) => {
      const app = createApp(library, { jobs: 1 });
      await fixture.db.transaction(
        async (tx) => {
          await app.enqueue(tx, "plain", {});
          await app.enqueueNow(fixture.db, "plain", {});
          expect(await isAccepted(app.enqueue(tx, "plain", {}))).toBe(false);
        },
        { isolationLevel },
      );
    },
  );

  test("a step can enqueue child jobs beyond the queue's limit on waiting jobs", async () => {
    const job = defineJob({ payload: z.object({}) });
    const queue = createQueue({
      jobs: { parent: job, child: job },
      limits: { default: { waiting: { jobs: 1 } } },
    });
    await queue.enqueueNow(fixture.db, "parent", {});
    await using worker = createWorker({
      queue,
      db: fixture.db,
      instrumentation: fixture.spy.listener,
      handlers: {
        parent: async ({ step }) => void (await step.jobs("child", [{}, {}, {}])),
        child: () => undefined,
      },
    });
    await worker.start();
    await fixture.spy.next("job.done", ({ jobName }) => jobName === "parent", 25_000);
    expect(await fixture.rows("select from queue_limits where queue <> ''")).toEqual([]);
  });

  test("measuring a queue's waiting jobs reads no finished jobs and no jobs of other queues", async () => {
    await seed(10);
    await fixture.rows(`insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
      select 'default', 'plain', '{}'::jsonb, 'done', 'done', now() from generate_series(1, 2000)
      union all select 'other', 'plain', '{}', 'queued', null, null from generate_series(1, 2000)`);
    await fixture.rows("analyze queue_jobs");
    await fixture.db.transaction(async (tx) => {
      const query = sql`select seq_tup_read + idx_tup_fetch as read from pg_stat_xact_user_tables where relname = 'queue_jobs'`;
      const read = async () => Number((await tx.execute(query)).rows[0]?.["read"]);
      const before = await read();
      await createApp(library, { bytes: 1_000 }).enqueue(tx, "plain", {});
      expect((await read()) - before).toBe(10);
    });
  });
});

describe("backlog statistics", () => {
  const queue = createApp(library, { jobs: 10 });
  const admin = createAdmin({ queue });

  test("exports job count, size and age as gauges that return to zero", async () => {
    const telemetry = registerTelemetry();
    onTestFinished(telemetry.unregister);
    onTestFinished(observeBacklogs(() => admin.listBacklogs(fixture.db)));
    const value = async (name: string) =>
      (await telemetry.points(`messaging.drizzle_queue.backlog.${name}`))[0]?.value;
    await seed(3);
    await fixture.rows("update queue_jobs set blockers = 1, ordering_key = 'a'");
    expect([await value("messages"), await value("size")]).toEqual([3, 15]);
    expect(await value("age")).toBeGreaterThanOrEqual(3 * 3_600);
    await fixture.rows("delete from queue_jobs");
    expect(await value("messages")).toBe(0);
  });

  test.each([
    ["due", "priority = 9", 2],
    ["due next week", "available_at = now() + interval '7 days'", 0],
    ["waiting for a message", "available_at = 'infinity'", 0],
    ["blocked", "blockers = 1, ordering_key = 'a'", 0],
    ["running", "status = 'running', locked_by = 'w', lease_until = now() + interval '1 hour'", 0],
    ["in a paused queue", "queue = 'paused'", 0],
  ])("the ready age counts only ready jobs: one that is %s", async (_, change, hours) => {
    const telemetry = registerTelemetry();
    onTestFinished(telemetry.unregister);
    onTestFinished(observeBacklogs(() => admin.listBacklogs(fixture.db, { limit: 1 })));
    await admin.pauseQueue(fixture.db, "paused");
    await seed(1);
    await fixture.rows("update queue_jobs set available_at = now() - interval '2 hours'");
    await fixture.rows(`update queue_jobs set ${change}`);
    await queue.enqueueNow(fixture.db, "plain", {}, { delay: { days: 7 } });
    const points = await telemetry.points("messaging.drizzle_queue.backlog.ready_age");
    expect(Math.max(...points.map(({ value }) => Math.round(Number(value) / 3_600)))).toBe(hours);
  });

  test("a new job with an old runAt neither raises the ready age nor hides a late job", async () => {
    const readHours = async () =>
      (await admin.listBacklogs(fixture.db)).map(({ readyAgeMs }) =>
        Math.round(readyAgeMs / 3_600_000),
      );
    const { id } = await queue.enqueueNow(fixture.db, "plain", {});
    await queue.enqueueNow(fixture.db, "plain", {}, { runAt: new Date("2020-01-01Z") });
    expect(await readHours()).toEqual([0]);
    await fixture.rows(
      "update queue_jobs set created_at = now() - interval '3 hours', available_at = now() - interval '2 hours' where id = $1",
      [id],
    );
    expect(await readHours()).toEqual([2]);
  });

  test("the doctor command reports a queue with more than 10,000 waiting jobs", async () => {
    await seed(10_001);
    const { findings } = await runDoctorChecks(fixture.db, {
      tables: queue.tables,
      isPooled: false,
    });
    expect(findings.map(({ fact }) => fact)).toContain(
      'Queue "default" has a large backlog: 10,001 queued jobs, with at least 50 kB of payloads.',
    );
  });
});

test("rejects invalid backlog limits up front", () => {
  const jobs = { note: defineJob({ payload: z.object({}) }) };
  expect(() => createApp(library, { jobs: 1, whenFull: "report" })).toThrow("there is no listener");
  for (const waiting of [null, 5] as never[])
    expect(() => createQueue({ jobs, limits: { default: { waiting } } })).toThrow(
      "limits.default.waiting must be an object",
    );
  const http = { batch: () => undefined } as never;
  expect(() => createApp(library, { jobs: 1 }).enqueueInBatch(http, "plain", {})).toThrow(
    "Call enqueueNow",
  );
});
