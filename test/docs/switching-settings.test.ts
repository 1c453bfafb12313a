/** Checks that the settings and recipes for people who switch give the behaviour that they promise. */
import { createQueue, defineJob, isAttemptError } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { evaluateDocsBlock } from "./evaluate-block.js";

const GUIDE = "docs/guide/switching.md";

const anyQueue = createQueue({
  jobs: {
    welcome: defineJob({ payload: z.custom<object>() }),
    poll: defineJob({ payload: z.string() }),
  },
  messages: { rescheduled: z.void() },
});
const teamJob = defineJob({ payload: z.object({ teamId: z.string() }) });
const ada = { email: "ada@example.com" };
let fixture: Fixture;

beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Evaluates an example with `app` in scope, but does not create its worker. */
function load(page: string, marker: string, app: object) {
  const library = { createQueue, createWorker() {}, defineHandlers, defineJob, z };
  const bindings = { ...library, db: fixture.db, ...app };
  return evaluateDocsBlock(page, marker, "{ queue, handlers }", bindings) as {
    readonly queue: typeof anyQueue;
    readonly handlers: object;
  };
}

const drain = (queue: object, handlers: object, runsScheduled = false) =>
  drainJobs({
    queue,
    handlers,
    db: fixture.db,
    runsScheduled,
    timeout: { seconds: 20 },
  } as Parameters<typeof drainJobs>[0]);

/** Leaves a job's row as a worker does that is killed during `attempt`. */
const crash = (id: number, attempt: number) =>
  fixture.rows(
    `update queue_jobs set status = 'running', attempts = $2::int, lease_version = $2::int,
       lease_until = now() - interval '1 s' where id = $1`,
    [id, attempt],
  );

const failingMail = () =>
  vi.fn<(user: object, template: string) => void>(() => {
    throw new Error("The mail server is down.");
  });

describe("the port of BullMQ's defaults", () => {
  test.for([
    { title: "reruns a job after one crash", attempt: 1, status: "done", runs: 1 },
    { title: "fails a job at its second crash", attempt: 2, status: "failed", runs: 0 },
  ])("$title", async ({ attempt, status, runs }) => {
    const mail = vi.fn<() => void>();
    const { queue, handlers } = load(GUIDE, "likeBullMQ", { mail });
    const { id } = await queue.enqueueNow(fixture.db, "welcome", ada);
    await crash(id, attempt);

    await drain(queue, handlers);

    expect(await fixture.job(id)).toMatchObject({ status });
    expect(mail).toHaveBeenCalledTimes(runs);
  });

  test("does not retry an error", async () => {
    const { queue, handlers } = load(GUIDE, "likeBullMQ", { mail: failingMail() });
    const { id } = await queue.enqueueNow(fixture.db, "welcome", ada);

    await drain(queue, handlers, true);

    expect(await fixture.job(id)).toMatchObject({ status: "failed", attempts: 1 });
  });
});

test("a backoff of zero retries immediately", async () => {
  const job = defineJob({ payload: z.void(), maxAttempts: 3, backoff: { seconds: 0 } });
  const queue = createQueue({ jobs: { job } });
  const { id } = await queue.enqueueNow(fixture.db, "job", undefined);

  await drain(queue, { job: failingMail() });

  expect(await fixture.job(id)).toMatchObject({ status: "failed", attempts: 3 });
});

test("retryIf can retry errors but not timeouts", async () => {
  const job = defineJob({
    payload: z.void(),
    timeout: { milliseconds: 50 },
    retryIf: (error) => !isAttemptError(error, "ATTEMPT_TIMED_OUT"),
  });
  const queue = createQueue({ jobs: { job } });
  const { id } = await queue.enqueueNow(fixture.db, "job", undefined);
  const handlers = defineHandlers(queue, fixture.db, {
    async job({ job: { attempt }, signal }) {
      if (attempt === 1) throw new Error("Try again.");
      await waitUntil("the attempt times out", () => signal.aborted);
    },
  });

  await drain(queue, handlers, true);

  expect(await fixture.job(id)).toMatchObject({ status: "failed", attempts: 2 });
});

test.for([
  { title: "start together in shared slots", queueConcurrency: {}, running: 2 },
  { title: "take turns with a queueConcurrency of 1", queueConcurrency: { bill: 1 }, running: 1 },
])("waiting runs of a schedule $title", async ({ queueConcurrency, running }) => {
  const bill = defineJob({ payload: z.void(), queue: "bill" });
  const queue = createQueue({ jobs: { bill, other: defineJob({ payload: z.void() }) } });
  const gate = createGate();
  const handlers = { bill: vi.fn<() => Promise<void>>(() => gate.opened), other() {} };
  await queue.enqueueNow(fixture.db, "bill", undefined);
  await queue.enqueueNow(fixture.db, "bill", undefined);
  const worker = createWorker({ queue, db: fixture.db, handlers, queueConcurrency });
  await worker.start();
  try {
    await waitUntil("the runs start", () => handlers.bill.mock.calls.length >= running);
    const { id } = await queue.enqueueNow(fixture.db, "other", undefined);
    await waitUntil("a later job is done", async () => (await fixture.job(id))?.status === "done");

    expect(handlers.bill).toHaveBeenCalledTimes(running);
  } finally {
    gate.open();
    await worker.stop();
  }
});

test("the port of a stately queue keeps one job running and one waiting for each key", async () => {
  const syncTeam = evaluateDocsBlock(GUIDE, "syncTeam", "syncTeam", {
    defineJob,
    z,
  }) as typeof teamJob;
  const queue = createQueue({ jobs: { syncTeam } });
  const gate = createGate();
  const started: string[] = [];
  const handlers = defineHandlers(queue, fixture.db, {
    async syncTeam({ payload: { teamId } }) {
      started.push(teamId);
      await gate.opened;
    },
  });
  const enqueue = (teamId: string) => queue.enqueueNow(fixture.db, "syncTeam", { teamId });
  const worker = createWorker({ queue, db: fixture.db, handlers });
  await worker.start();
  try {
    await enqueue("a");
    await waitUntil("the first job starts", () => started.length === 1);
    const waiting = await enqueue("a");
    expect(waiting.created).toBe(true);
    expect(await enqueue("a")).toMatchObject({ id: waiting.id, created: false });
    await enqueue("b");
    await waitUntil("another team's job starts", () => started.includes("b"));
    expect(started).toEqual(["a", "b"]);

    gate.open();

    await waitUntil("the waiting job starts", () => started.length === 3);
  } finally {
    gate.open();
    await worker.stop();
  }
});

describe("a row with its own next run time", () => {
  const tomorrow = (): Date => new Date(Date.now() + 86_400_000);

  test("survives more scattered errors than it has attempts", async () => {
    let calls = 0;
    const { queue, handlers } = load(GUIDE, "readNextRunAt", {
      readNextRunAt: () => (calls < 24 ? new Date(0) : undefined),
      fetchFeed() {
        calls += 1;
        if (calls % 2 === 1) throw new Error("The feed is down.");
      },
    });
    const { id } = await queue.enqueueNow(fixture.db, "poll", "news");

    await drain(queue, handlers, true);

    expect(calls).toBe(24);
    expect(await fixture.job(id)).toMatchObject({ status: "done" });
  });

  test("follows a changed time, and ends when the row is deleted", async () => {
    let nextRunAt: Date | undefined = tomorrow();
    const fetchFeed = vi.fn<() => void>(() => {
      nextRunAt = tomorrow();
    });
    const app = { readNextRunAt: () => nextRunAt, fetchFeed };
    const { queue, handlers } = load(GUIDE, "readNextRunAt", app);
    const reschedule = async (time: Date | undefined): Promise<void> => {
      nextRunAt = time;
      await fixture.db.transaction((tx) => queue.send(tx, "rescheduled", "news", undefined));
      await drain(queue, handlers);
    };
    const { id } = await queue.enqueueNow(fixture.db, "poll", "news");
    await drain(queue, handlers);

    await reschedule(tomorrow());
    expect(fetchFeed).not.toHaveBeenCalled();

    await reschedule(new Date(0));
    expect(fetchFeed).toHaveBeenCalledOnce();

    await reschedule(undefined);
    expect(fetchFeed).toHaveBeenCalledOnce();
    expect(await fixture.job(id)).toMatchObject({ status: "done" });
  });
});
