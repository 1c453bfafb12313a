import {
  type AttemptEndEvent,
  type ConnectionRole,
  createQueue,
  type EventAttempt,
  type EventError,
  type EventJob,
  type QueueEvent,
  SnoozeJob,
} from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { createGate, type Fixture, openFixture } from "../../../support/fixture.js";
import { type EventOf, jobs, queue as quietQueue } from "./app.js";

const admin = createAdmin({ queue: quietQueue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

const job: EventJob = { jobId: expect.any(Number), jobName: "add", queue: "sums" };
const attempt: EventAttempt = {
  ...job,
  attempt: expect.any(Number),
  leaseVersion: expect.any(Number),
};
const errorParts: EventError = { name: "Error", message: expect.any(String) };
const error: EventError = expect.objectContaining(errorParts);
const missingTable: Partial<EventError> = { code: "TABLES_MISSING" };
const workerId: string = expect.any(String);
const count: number = expect.any(Number);
const roles: readonly ConnectionRole[] = ["main", "renewal", "listen", "app"];
/** Which code path detects a lost lease depends on timing. */
const noticers: readonly EventOf<"lease.lost">["noticedBy"][] = [
  "renewal",
  "settle",
  "commit",
  "deadline",
];
const oneOf = <T>(texts: readonly T[]): T => expect.stringMatching(`^(${texts.join("|")})$`);

/** The fields of each worker event in 0.1.0. */
const EVENTS: { readonly [T in QueueEvent["type"]]?: Partial<EventOf<T>> } = {
  "job.enqueued": { ...job, created: true },
  "worker.started": { workerId, queues: ["sums", "default"], names: ["add", "index"] },
  "storage.set": { table: expect.stringContaining("queue_jobs") },
  "jobs.pruned": { outcome: "done", count: 1 },
  "processed_keys.pruned": { count: 1 },
  "job.claimed": { ...attempt, workerId },
  "lease.expired": { ...attempt, retried: true },
  "job.started": attempt,
  "leases.renewed": { count, busy: count },
  "job.done": { ...attempt, durationMs: count, by: "handler" },
  "attempt.errored": { ...attempt, error, retryInMs: count },
  "job.failed": {
    ...attempt,
    error: { name: "RangeError", message: "no", stack: expect.stringContaining("at ") },
  },
  "job.snoozed": { ...attempt, delayMs: 1 },
  "handler.errored_after_commit": { ...attempt, error },
  "lease.lost": { ...attempt, noticedBy: oneOf(noticers) },
  "queue.paused": { workerId, queue: "sums" },
  "queue.resumed": { workerId, queue: "sums" },
  "event_loop.blocked": { blockedMs: count },
  "statement.errored": {
    statement: expect.any(String),
    error: expect.objectContaining(missingTable),
    retryInMs: count,
  },
  "connection.lost": { role: oneOf(roles), error: expect.anything() },
  "connection.restored": { role: oneOf(roles), afterMs: count },
  "handler.stuck": { ...attempt, stuck: 1 },
  "job.cancelled": attempt,
  "job.released": { ...attempt, jobName: "index", queue: "default" },
  "worker.stopped": { workerId, released: 0, abandoned: [] },
};

/** The names of the events that end an attempt. */
const ENDS: readonly AttemptEndEvent["type"][] = [
  "job.done",
  "attempt.errored",
  "job.failed",
  "job.snoozed",
  "job.released",
  "job.cancelled",
  "lease.lost",
];

/** Rows that are old enough to be pruned, and a job whose worker is gone. */
const LEFT_BEHIND = [
  `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
   values ('sums', 'add', '{}', 'done', 'done', now() - interval '8 days')`,
  `insert into queue_processed_keys (name, idempotency_key, job_id, expires_at) values ('add', 'k', 1, now())`,
  `insert into queue_jobs (queue, name, payload, status, attempts, lease_version, locked_by, lease_until)
   values ('sums', 'add', '{"numbers":[]}', 'running', 1, 1, 'gone', now() - interval '1 minute')`,
];

test("a worker emits every event with its 0.1.0 fields", async () => {
  const { spy, db } = fixture;
  const queue = createQueue({ jobs, instrumentation: spy.listener });
  for (const statement of LEFT_BEHIND) await fixture.rows(statement);
  const goesOn = createGate();
  const failing = new Set(["errs", "snoozes"]);
  const worker = createWorker({
    queue,
    db,
    only: ["add", "index"],
    pollIntervalMs: 50,
    handlers: {
      add: async ({ payload: { label }, commit, signal }) => {
        if (label === "fails") throw new RangeError("no");
        if (label === "stuck") await goesOn.opened;
        if (label.startsWith("waits")) await aborted(signal);
        if (label === "throws late") {
          await commit(() => ({ total: 0 }));
          throw new Error("late");
        }
        if (failing.delete(label)) {
          throw label === "errs" ? new Error("once") : new SnoozeJob({ delayMs: 1 });
        }
        return { total: 0 };
      },
      index: ({ signal }) => aborted(signal),
    },
  });
  await worker.start();
  const enqueue = async (label: string): Promise<number> => {
    const { id } = await queue.enqueueNow(db, "add", { label, numbers: [] });
    await spy.next("job.started", ({ jobId }) => jobId === id);
    return id;
  };
  await admin.cancel(db, await enqueue("stuck"));
  for (const label of ["ok", "errs", "fails", "snoozes", "throws late"]) await enqueue(label);
  const cancelled = await enqueue("waits");
  await admin.cancel(db, cancelled);
  const { error: late }: EventOf<"job.cancelled"> = await spy.next("job.cancelled");
  expect(late).toBeUndefined();
  await fixture.rows("delete from queue_jobs where id = $1", [await enqueue("waits again")]);
  await spy.next("lease.lost");

  await admin.pauseQueue(db, "sums");
  await spy.next("queue.paused");
  await admin.resumeQueue(db, "sums");
  await spy.next("queue.resumed");
  // Maintenance starts after a random delay. Wait for it, or the faults below could interrupt it.
  for (const type of ["storage.set", "jobs.pruned", "processed_keys.pruned"] as const)
    await spy.next(type);
  await fixture.rows(
    "select pg_terminate_backend(pid) from pg_stat_activity where datname = current_database() and application_name = 'drizzle-queue main'",
  );
  await spy.next("connection.restored");
  await fixture.rows("alter table queue_jobs rename to elsewhere");
  // The lost connection may also have emitted `statement.errored`, so match on the code.
  await spy.next("statement.errored", ({ error: { code } }) => code === missingTable.code);
  await fixture.rows("alter table elsewhere rename to queue_jobs");
  await spy.next("handler.stuck");
  goesOn.open();

  await queue.enqueueNow(db, "index", { product: "a", price: 1 }, { delayMs: 0 });
  await spy.next("job.started", ({ jobName }) => jobName === "index");
  // The first release counts the job as released if a claim takes it again during the stop.
  await admin.pauseQueue(db, "default");
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_500);
  await spy.next("event_loop.blocked");
  await worker.stop({ gracePeriodMs: 0 });

  for (const [type, fields] of Object.entries(EVENTS)) {
    const events = spy.all(type as QueueEvent["type"]);
    expect(events, type).toContainEqual(expect.objectContaining(fields));
  }
  expect(ENDS.every((type) => spy.all(type).length > 0)).toBe(true);
});

const aborted = (signal: AbortSignal): Promise<never> =>
  new Promise((_, reject) => {
    signal.addEventListener("abort", () => reject(signal.reason));
  });
