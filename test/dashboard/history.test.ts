import { setTimeout as sleep } from "node:timers/promises";
import { createQueue, defineJob, fixed } from "drizzle-queue";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { waitUntil } from "../support/wait-until.js";
import { openRoom, type Room } from "../worker/room.js";
import { browse } from "./fixture.js";

let room: Room;
beforeAll(async () => {
  room = await openRoom();
});
afterEach(() => room.clear());
afterAll(() => room.close());

/** Inserts jobs, and gives their ids. */
const insert = async (text: string, values: unknown[] = []): Promise<readonly number[]> =>
  (
    await room.rows<{ id: number }>(
      `insert into queue_jobs ${text} returning id::int as id`,
      values,
    )
  ).map(({ id }) => id);

/** What stands below the heading of a job's history. */
async function historyOf(id: number): Promise<string> {
  const { text } = await browse(room).get(`/jobs/${id}`);
  return /History (.*?) (?:Errors|Payload) /.exec(text)?.[1] ?? text;
}

test("a job's history goes from its enqueue over each attempt to its end", async () => {
  const errors = [
    { attempt: 1, at: "2026-01-01T08:10:00Z", name: "Error", message: "no paper" },
    { attempt: 2, at: "2026-01-01T09:00:03Z", name: "Error", code: "E_INK", message: "no ink" },
  ];
  const [id = 0] = await insert(
    `(queue, name, payload, status, outcome, attempts, max_attempts, created_at, available_at, started_at, finished_at, error_history)
     values ('default', 'report', '{}', 'failed', 'failed', 2, 2, '2026-01-01 08:00Z', '2026-01-01 09:00Z', '2026-01-01 09:00Z', '2026-01-01 09:00:03Z', $1)`,
    [JSON.stringify(errors)],
  );
  expect(await historyOf(id)).toBe(
    [
      "Enqueued 2026-01-01 08:00:00 UTC",
      "Attempt 1 errored Error: no paper 2026-01-01 08:10:00 UTC , 10 min later",
      "Attempt 2 began 2026-01-01 09:00:00 UTC , 50 min later",
      "Attempt 2 errored E_INK: no ink 2026-01-01 09:00:03 UTC , 3 s later",
      "Failed 2026-01-01 09:00:03 UTC",
    ].join(" "),
  );
});

const queue = createQueue({
  jobs: { report: defineJob({ payload: z.object({}), backoff: fixed({ delayMs: 5 }) }) },
});

/** Runs a job to its end. Gives its history without times, and with "ours" for the worker's id. */
async function historyAfter(
  id: number,
  report: HandlerFor<typeof queue, "report", Room["db"]>,
): Promise<string> {
  await using worker = createWorker({
    queue,
    db: room.db,
    pollIntervalMs: 50,
    instrumentation: room.spy.listener,
    handlers: { report },
  });
  await worker.start();
  await waitUntil("the job has ended", async () => (await room.job(id))?.outcome !== null);
  return (await historyOf(id))
    .replaceAll(worker.id, "ours")
    .replaceAll(/ (after \S+ \S+ )?\S+ \S+ UTC( , \S+ \S+ later)?/g, ";");
}

/** Inserts a job whose worker was lost in the first attempt. */
const insertLost = (maxAttempts: number): Promise<readonly number[]> =>
  insert(
    `(queue, name, payload, status, attempts, max_attempts, started_at, lease_until, locked_by)
     values ('default', 'report', '{}', 'running', 1, $1, now(), now(), 'gone:1:a')`,
    [maxAttempts],
  );

const LOST =
  "Enqueued; Attempt 1 began on gone:1:a; Attempt 1 errored LEASE_EXPIRED: The lease of gone:1:a ran out.;";

test("each attempt that errored or was lost has its beginning and its worker", async () => {
  const [id = 0] = await insertLost(2);
  expect(await historyAfter(id, () => Promise.reject(new Error("no ink")))).toBe(
    `${LOST} Attempt 2 began on ours; Attempt 2 errored Error: no ink; Failed;`,
  );
});

test("the worker that only ends a lost job has made no attempt", async () => {
  const [id = 0] = await insertLost(1);
  expect(await historyAfter(id, () => undefined)).toBe(`${LOST} Failed;`);
});

test("a job that has taken steps resumes, and does not begin its first attempt again", async () => {
  const { id } = await queue.enqueueNow(room.db, "report", {});
  const text = await historyAfter(id, async ({ step, job }) => {
    await step("customer", () => undefined);
    // Moments are ordered by milliseconds.
    await sleep(3);
    if (job.attempt === 1) throw new Error("no ink");
  });
  expect(text).toBe(
    "Enqueued; Began on ours; customer done; Attempt 1 errored Error: no ink; Resumed; Done; After each step, attempts count from 1 again.",
  );
});

test("a job that runs names its worker, and one that waits its next attempt", async () => {
  const [running = 0, waiting = 0] = await insert(
    `(queue, name, payload, status, attempts, created_at, available_at, started_at, lease_until, locked_by)
     values ('default', 'report', '{}', 'running', 1, now(), now(), now(), now() + interval '1 minute', 'host:1:a'),
       ('default', 'report', '{}', 'queued', 1, now(), now() + interval '90 seconds', now(), null, null)`,
  );
  expect(await historyOf(running)).toMatch(/Attempt 1 began on host:1:a \S+ \S+ UTC$/);
  expect(await historyOf(waiting)).toMatch(/Attempt 2 due \S+ \S+ UTC , 90 s later$/);
});

test("steps and what they wait for are part of it, in the order in which they have ended", async () => {
  const [id = 0] = await insert(
    `(queue, name, payload, created_at, available_at)
     values ('default', 'report', '{}', '2026-01-01 08:00Z', now() + interval '1 day')`,
  );
  await room.rows(
    `insert into queue_steps (job_id, kind, name, position, started_at, ended_at, due_at, message, key) values
       ($1, 'message', 'approval', 2, '2026-01-01 08:00:05Z', '2026-01-01 11:00:05Z', null, 'approved', 'ada'),
       ($1, 'step', 'customer', 1, '2026-01-01 08:00:05Z', '2026-01-01 08:00:05Z', null, null, null),
       ($1, 'sleep', 'trial', null, '2026-01-01 11:00:05Z', null, now() + interval '1 day', null, null)`,
    [id],
  );
  expect(await historyOf(id)).toMatch(
    /^Enqueued .* customer done .*, 5 s later approval message approved, key ada done after 3 h .*, 3 h later trial sleeps until /,
  );
});

test("of a thousand steps the latest hundred moments are shown", async () => {
  const [id = 0] = await insert(
    "(queue, name, payload, available_at) values ('default', 'report', '{}', now())",
  );
  await room.rows(
    `insert into queue_steps (job_id, kind, name, position, started_at, ended_at)
     select $1, 'step', 'page ' || n, n, now() + n * interval '1 ms', now() + n * interval '1 ms' from generate_series(1, 1000) as n`,
    [id],
  );
  const text = await historyOf(id);
  expect(text).toMatch(/^And 902 earlier moments\./);
  expect(text).toContain("page 1000");
  expect(text).not.toContain("page 800 ");
});
