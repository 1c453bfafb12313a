import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import {
  createQueue,
  defineJob,
  defineJobs,
  FailJob,
  JobFailedError,
  type TxOf,
} from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { createWorker, type Handlers, type WorkerSettings } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { dropRoles, uniqueRole } from "../../support/roles.js";

const job = { payload: z.number(), result: z.unknown(), maxAttempts: 1 };
const queue = createQueue({
  jobs: defineJobs({
    parent: defineJob(job),
    child: defineJob(job),
    shared: defineJob({ ...job, idempotencyKey: (n) => `${n}` }),
  }),
  messages: { approved: z.string() },
});
const admin = createAdmin({ queue });
type AllHandlers = Handlers<
  typeof queue.jobs,
  TxOf<Fixture["db"]>,
  keyof typeof queue.jobs,
  typeof queue.messages
>;

const role = uniqueRole("web");
let fixture: Fixture;
/** Connects as a role with only the grants that `waitForJob` requires. */
let narrowRolePool: pg.Pool;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(`create role ${role};
    grant select (id, queue, name, status, available_at, idempotency_key, input_hash, ordering_key, finished_at, blockers,
      started_at, lease_version, result, last_error, error_history, progress, created_at) on queue_jobs to ${role};
    grant select (name, idempotency_key, job_id, input_hash, expires_at, result) on queue_processed_keys to ${role}`);
  narrowRolePool = new pg.Pool({
    connectionString: fixture.url,
    options: `-c role=${role}`,
    allowExitOnIdle: true,
  });
});
afterEach(() => fixture.clear());
afterAll(async () => {
  await narrowRolePool.end();
  await fixture.close();
  await dropRoles(role);
});

async function startWorker(
  handlers: Partial<AllHandlers>,
  settings: Pick<WorkerSettings, "pollInterval"> & { only?: ["parent"] } = {},
) {
  const worker = createWorker({
    queue,
    db: fixture.db,
    handlers: { parent: () => null, child: () => null, shared: () => null, ...handlers },
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    ...settings,
  });
  await worker.start();
  return worker;
}

async function runParent(handlers: Partial<AllHandlers>, payload = 0) {
  await using _ = await startWorker(handlers);
  return await queue.waitForJob(fixture.db, await queue.enqueueNow(fixture.db, "parent", payload));
}

const cardError = (code: string, cause?: unknown): Error =>
  Object.assign(new Error(`Refused "4242".`, { cause }), { name: "CardError", code });
const storedCardError = (code: string) => ({ name: "CardError", message: `Refused "4242".`, code });

describe("errors of child jobs", () => {
  test("step.job throws the child's error with its code, causes and step, also on replay", async () => {
    const caught: unknown[] = [];
    await runParent({
      child: ({ step }) =>
        step("charge", () => Promise.reject(cardError("declined", cardError("inner")))),
      async parent({ step }) {
        await step.job("child", 1).catch((error: unknown) => caught.push(error));
        await step.sleep("again", { seconds: 0.05 });
      },
    });
    expect(caught).toHaveLength(2);
    for (const error of caught) {
      expect(error).toBeInstanceOf(JobFailedError);
      const { code, cause } = error as JobFailedError;
      expect(code).toBe("declined");
      expect(cause).toBeInstanceOf(Error);
      expect(cause).toMatchObject({
        ...storedCardError("declined"),
        step: "charge",
        cause: storedCardError("inner"),
      });
    }
  });

  test("step.jobs returns a child's error as JSON, with the code of the wrapped cause", async () => {
    const outcome = await runParent({
      child({ payload }) {
        if (payload === 1) throw new FailJob("No.", { cause: cardError("declined") });
        return payload;
      },
      async parent({ step }) {
        const outcomes = await step.jobs("child", [0, 1]);
        return step("keep", () =>
          outcomes.flatMap((each) => (each.status === "done" ? [] : [each])),
        );
      },
    });
    expect(outcome?.status === "done" && outcome.result).toEqual([
      {
        id: expect.any(Number),
        status: "failed",
        error: "FailJob: No.",
        code: "declined",
        cause: { name: "FailJob", message: "No.", cause: storedCardError("declined") },
      },
    ]);
  });

  const nestedHandlers = (code: string): Partial<AllHandlers> => ({
    child: ({ step }) => step("charge", () => Promise.reject(cardError(code))),
    parent: ({ step, payload }) =>
      payload > 0 ? step.job("parent", payload - 1) : step.job("child", 0),
  });

  test("a child's error code reaches the top-level job through six levels of nesting", async () => {
    expect(await runParent(nestedHandlers("declined"), 6)).toMatchObject({
      status: "failed",
      code: "declined",
    });
  });

  test.for(["22P02", "STORED_PAYLOAD_INVALID"])(
    "wraps a child job's %s error in JobFailedError",
    async (code) => {
      const outcome = await runParent(nestedHandlers(code), 1);
      const message = expect.stringContaining("has failed");
      expect(outcome).toMatchObject({
        status: "failed",
        error: expect.stringMatching(
          /^JobFailedError: Job \d+ \("parent"\) has failed: JobFailedError: (?!.*caused by)/,
        ),
        cause: {
          name: "JobFailedError",
          message,
          cause: { message, cause: { code, step: "charge" } },
        },
      });
    },
  );

  test("waitForJob returns the error's code and cause under the narrowest role", async () => {
    const outcome = await runParent({ parent: () => Promise.reject(cardError("declined")) });
    const { id = 0 } = outcome ?? {};
    const line = { id, status: "failed", error: `declined: Refused "4242".` };
    expect(outcome).toEqual({ ...line, code: "declined", cause: storedCardError("declined") });
    expect(await queue.waitForJob(drizzle(narrowRolePool), { id, name: "parent" })).toEqual(
      outcome,
    );
  });

  test.for(["declined", "SEQUENCE_BEHIND"])(
    "a child failed with steps.failJob passes its error code (%s) to the parent",
    async (code) => {
      const steps = createTestSteps(queue);
      const handlers: Pick<AllHandlers, "parent"> = { parent: ({ step }) => step.job("child", 0) };
      const run = () =>
        runHandler({ queue, db: fixture.db, handlers, name: "parent", payload: 0, steps });
      await run();
      steps.failJob("child", cardError(code, cardError("inner")));
      expect(await run()).toMatchObject({
        kind: "fail",
        error: { code, cause: { ...storedCardError(code), cause: storedCardError("inner") } },
      });
    },
  );
});

describe("the progress of a parent", () => {
  /** Runs a parent until it suspends, then stops the worker. No child has run. */
  async function runUntilSuspended(parent: AllHandlers["parent"]): Promise<number> {
    await using _ = await startWorker({ parent }, { only: ["parent"] });
    const { id } = await queue.enqueueNow(fixture.db, "parent", 0);
    await fixture.spy.next("job.waits", ({ jobId }) => jobId === id);
    return id;
  }
  const finishChildren = (...payloads: readonly number[]) =>
    fixture.rows(`update queue_jobs set status = 'done', outcome = 'done', finished_at = now()
      where name <> 'parent' and payload::int in (${payloads.join()})`);
  const getProgress = async (id: number) => (await admin.getJob(fixture.db, id))?.progress;

  async function watch(db: Parameters<typeof queue.watch>[0], id: number) {
    const { body } = await queue.watch(db, id).toResponse();
    const reader = (body as ReadableStream<Uint8Array<ArrayBuffer>>)
      .pipeThrough(new TextDecoderStream())
      .getReader();
    return {
      async next(): Promise<unknown> {
        for (;;) {
          const [, data] = /^data: (.*)/m.exec((await reader.read()).value ?? "data: {}") ?? [];
          if (data !== undefined) return JSON.parse(data).progress;
        }
      },
      [Symbol.asyncDispose]: () => reader.cancel(),
    };
  }

  test("shows finished children and the handler's note in watch, the admin and the dashboard", async () => {
    const id = await runUntilSuspended(({ step, progress }) => {
      progress({ note: "Reading" });
      return Promise.all([step.jobs("child", [1, 2, 3]), step.job("child", 4, { as: "last" })]);
    });
    await using browser = await watch(fixture.db, id);
    expect(await browser.next()).toEqual({ done: 0, of: 4, note: "Reading" });
    await finishChildren(1, 4);
    const progress = { done: 2, of: 4, note: "Reading" };
    expect(await browser.next()).toEqual(progress);
    expect(await getProgress(id)).toEqual(progress);
    expect(
      (await admin.listJobs(fixture.db, { status: "queued", name: "parent" })).jobs,
    ).toMatchObject([{ progress }]);
    const dashboard = createDashboard({
      queue,
      db: fixture.db,
      basePath: "/",
      authorize: () => true,
    });
    for (const path of [`/jobs/${id}`, "/jobs?status=queued"])
      expect(await (await dashboard(new Request(`http://localhost${path}`))).text()).toContain(
        "2 of 4, Reading",
      );
  });

  test("counts children shared with another parent", async () => {
    await runUntilSuspended(({ step }) => step.jobs("shared", [1, 2]));
    const id = await runUntilSuspended(({ step }) => step.jobs("shared", [1, 2, 3]));
    await finishChildren(1);
    expect(await getProgress(id)).toEqual({ done: 1, of: 3 });
  });

  test("shows the counts passed to progress() instead of the number of finished child jobs", async () => {
    const id = await runUntilSuspended(({ step, progress }) => {
      progress({ done: 1, of: 5 });
      return step.jobs("child", [1, 2]);
    });
    expect(await getProgress(id)).toEqual({ done: 1, of: 5 });
  });

  test("is null once the parent waits for something other than children", async () => {
    const id = await runUntilSuspended(async ({ step }) => {
      await step.jobs("child", []);
      await step.waitFor("approved", "ada");
    });
    expect(await getProgress(id)).toBeNull();
  });

  test("omits the number of child jobs if the database role may not read them", async () => {
    const id = await runUntilSuspended(({ step, progress }) => {
      progress({ note: "Reading" });
      return step.jobs("child", [1, 2]);
    });
    await using browser = await watch(drizzle(narrowRolePool), id);
    expect(await browser.next()).toEqual({ note: "Reading" });
  });
});

describe("a message that is sent before the enqueue", () => {
  type Tx = TxOf<Fixture["db"]>;
  const handlers: Partial<AllHandlers> = {
    child: async ({ step }) =>
      (await step.waitFor("approved", "ada", { seconds: 0.001 })) ?? "nothing",
  };
  const getReceivedMessage = async (): Promise<unknown> => {
    const { jobId } = await fixture.spy.next("job.done", ({ jobName }) => jobName === "child");
    return (await admin.getJob(fixture.db, jobId))?.result;
  };
  const enqueueMethods: Record<string, (tx: Tx) => Promise<unknown>> = {
    enqueue: (tx) => queue.enqueue(tx, "child", 0),
    enqueueMany: (tx) =>
      queue.enqueueMany(tx, [
        { name: "child", payload: 0 },
        { name: "parent", payload: 0 },
      ]),
    "the SQL function": (tx) => tx.execute(sql`select queue_enqueue('child', '0')`),
  };
  beforeAll(() => fixture.rows(enqueueFunctionSql(queue.tables, 100)));

  test.for(Object.entries(enqueueMethods))(
    "is received only if sent in the same transaction as the enqueue (%s)",
    async ([, enqueue]) => {
      await fixture.db.transaction((tx) => queue.send(tx, "approved", "ada", "last year"));
      await fixture.db.transaction(async (tx) => {
        await tx.execute(
          sql`set local datestyle = 'SQL, DMY'; set local timezone = 'Asia/Kolkata'`,
        );
        await queue.send(tx, "approved", "ada", "today");
        await queue.send(tx, "approved", "ben", "for another");
        await enqueue(tx);
      });
      await using _ = await startWorker(handlers);
      expect(await getReceivedMessage()).toBe("today");
    },
  );

  test("is received if one step.commit sends it and enqueues the job", async () => {
    await queue.enqueueNow(fixture.db, "parent", 0);
    await using _ = await startWorker({
      ...handlers,
      parent: ({ step }) =>
        step.commit("both", async (tx) => {
          await queue.send(tx, "approved", "ada", "today");
          await queue.enqueue(tx, "child", 0);
        }),
    });
    expect(await getReceivedMessage()).toBe("today");
  });

  test("is not received by a job enqueued in the connection's next transaction", async () => {
    const client = await fixture.pool.connect();
    const db = drizzle(client);
    await db.transaction((tx) => queue.send(tx, "approved", "ada", "last year"));
    await db.transaction((tx) => queue.enqueue(tx, "child", 0));
    client.release();
    await using _ = await startWorker(handlers);
    expect(await getReceivedMessage()).toBe("nothing");
  });
});
