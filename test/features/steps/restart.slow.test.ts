import {
  createQueue,
  defineJob,
  defineJobs,
  FailJob,
  type NoMessages,
  type TxOf,
} from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor, type Step } from "drizzle-queue/worker";
import { expect, expectTypeOf, test, vi } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { expiredJobs } from "../../../src/engine/prune/sql.js";
import { CHILDREN_TO_PRUNE } from "../../../src/features/steps/sql/children.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import type { Fixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { type Flow, queue, useFlows } from "./fixture.js";

const app = useFlows();
const admin = createAdmin({ queue });

/**
 * Runs `first` for the initial payload "ada", and `second` after a restart with any other payload.
 */
const beforeAndAfterRestart =
  (first: Flow, second: Flow = ({ payload }) => payload): Flow =>
  (context) =>
    (context.payload === "ada" ? first : second)(context);

const getPayload = async (id: number): Promise<unknown> =>
  (await app.fixture.rows(`select payload from queue_jobs where id = ${id}`))[0]?.["payload"];

const waitForEvents = async (type: "job.restarted" | "job.waits", times: number): Promise<void> =>
  void (await waitUntil(
    `${times} ${type} events are emitted`,
    () => app.fixture.spy.all(type).length >= times,
  ));

test("a job that loops with step.restart receives each message exactly once", async () => {
  const keys: string[] = [];
  await using _worker = await app.start(async ({ payload, step }) => {
    const message = await step.waitFor("approved", "ada");
    await step("note", (key) => keys.push(key));
    return message === "." ? payload : step.restart(payload + message);
  });
  const id = await app.enqueue();
  for (const value of ["1", "2"]) await app.approve(value);
  await waitForEvents("job.restarted", 2);
  await app.fixture.spy.next("job.waits");
  for (const value of ["3", "."]) await app.approve(value);
  expect(await app.result(id)).toBe("ada123");
  expect([keys.length, new Set(keys).size]).toEqual([4, 4]);
  expect(await app.recordedSteps()).toEqual([expect.any(String), "approved ada", "note"]);
});

test("step.restart gives the job a fresh attempt count and new step idempotency keys", async () => {
  const tries: string[] = [];
  await using _worker = await app.start(async ({ payload, job, step }) => {
    const { attempt } = job;
    if (attempt === 3 && payload === "ada") return step.restart("ben");
    return step("flaky", (key) => {
      tries.push(key);
      if (attempt < 3) throw new Error("Not yet.");
      return attempt;
    });
  });
  expect(await app.result(await app.enqueue("ada", "retried"))).toBe(3);
  expect(tries.map((key) => tries.indexOf(key))).toEqual([0, 0, 2, 2, 2]);
});

test("step.restart with a new payload preserves the job's idempotency key, ordering key and parent", async () => {
  const enqueue = () => queue.enqueueNow(app.fixture.db, "flow", "ada", { idempotencyKey: "once" });
  const first = await enqueue();
  const successor = await queue.enqueueNow(app.fixture.db, "ordered", "ada");
  await using _worker = await app.start(async ({ payload, step }) => {
    if (payload === "parent") return step.job("flow", "ada", { idempotencyKey: "once" });
    return payload === "ada" ? step.restart("ben") : step.waitFor("approved", "ada");
  });
  const parent = await app.enqueue("parent");
  await waitForEvents("job.waits", 2);
  expect(await enqueue()).toMatchObject({ id: first.id, created: false });
  expect(await app.fixture.job(successor.id)).toMatchObject({ status: "queued" });
  await app.approve();
  expect(await app.result(parent)).toBe("yes");
  await app.result(successor.id);
});

test("step.restart rejects an invalid payload and changes nothing", async () => {
  await using _worker = await app.start(async ({ step }) => {
    await step("kept", () => 1);
    return step.restart(7 as never);
  });
  const id = await app.enqueue();
  expect(await app.error(id)).toMatchObject({ code: "INVALID_PAYLOAD" });
  expect(await getPayload(id)).toBe("ada");
  expect(await app.recordedSteps()).toEqual(["kept"]);
});

test("a restart waits for running steps, and is abandoned if one throws", async () => {
  const ended: string[] = [];
  await using _worker = await app.start(({ payload, step }) => {
    void step("slow", async () => {
      await app.fixture.rows("select 1");
      ended.push(payload);
      if (payload === "ben") throw new Error("Too slow.");
    });
    return step.restart(payload === "ada" ? "ben" : "cy");
  });
  const id = await app.enqueue();
  expect(await app.error(id)).toMatchObject({ message: "Too slow." });
  expect(ended).toEqual(["ada", "ben"]);
  expect(await getPayload(id)).toBe("ben");
});

test.each(["await", "void"])(
  "after `%s step.restart()`, finally runs but steps and commit throw RUN_ENDED",
  async (how) => {
    const call = vi.fn<() => null>(() => null);
    const codes: unknown[] = [];
    const first: Flow = async ({ step, commit }) => {
      try {
        const restarted = step.restart("ben");
        if (how === "await") await restarted;
        await commit(call).catch((error) => codes.push(error.code));
        return await step("further", call);
      } catch (error) {
        codes.push((error as { code?: string }).code);
        throw error;
      } finally {
        codes.push("finally");
      }
    };
    await using _worker = await app.start(beforeAndAfterRestart(first));
    expect(await app.result(await app.enqueue())).toBe("ben");
    expect(codes).toEqual(["RUN_ENDED", "RUN_ENDED", "finally"]);
    expect(call).not.toHaveBeenCalled();
  },
);

test("rejects step.restart inside a step", async () => {
  await using _worker = await app.start(({ step }) => step("outer", () => step.restart("ben")));
  expect(await app.error(await app.enqueue())).toMatchObject({ code: "STEP_MISUSED" });
});

const UNREAD_MESSAGE_CASES: Readonly<Record<string, Flow>> = {
  "was never awaited": async ({ step }) => {
    void step.waitFor("approved", "ada");
    await step("a", () => waitUntil("the wait has consumed the message", isMessageConsumed));
    await step("b", () => null);
    return step.restart("ben");
  },
  "resolved while the restart was pending": async ({ step }) => {
    void step.waitFor("approved", "ada").then(() => null);
    return step.restart("ben");
  },
  "has lost a race": async ({ step }) => {
    const [done, approved] = [step("a", () => null), step.waitFor("approved", "ada")];
    await step("b", () => waitUntil("the wait has consumed the message", isMessageConsumed));
    await step.race([done, approved]);
    return step.restart("ben");
  },
};
const isMessageConsumed = async () =>
  (await app.fixture.rows("select from queue_steps where message_id is not null")).length > 0;

test.each(Object.entries(UNREAD_MESSAGE_CASES))(
  "a message that the handler did not use is received again after a restart (its wait %s)",
  async (_, first) => {
    const id = await app.enqueue();
    await app.approve("first");
    await app.approve("second");
    const receive: Flow = ({ step }) => step.waitFor("approved", "ada");
    await using _worker = await app.start(beforeAndAfterRestart(first, receive));
    expect(await app.result(id)).toBe("first");
  },
);

test("does not redeliver a message that won a race before the restart", async () => {
  const id = await app.enqueue();
  await app.approve("first");
  await app.approve("second");
  await using _worker = await app.start(async ({ payload, step }) => {
    const inner = step.race([step.waitFor("approved", "ada"), step.sleep("day", { days: 1 })]);
    const message = await step.race([inner, step.sleep("week", { days: 7 })]);
    return payload === "ada" ? step.restart("ben") : message;
  });
  expect(await app.result(id)).toBe("second");
});

test("after step.restart, a job reuses only the earlier children that have an idempotency key", async () => {
  const later = { delay: { hours: 1 } };
  await using _worker = await app.start(async ({ payload, step }) => {
    const ends = Promise.all([
      step.job("child", payload, later),
      step.job("child", "shared", { ...later, as: "keyed", idempotencyKey: "key" }),
    ]);
    return payload === "ada" ? step.restart("ben") : ends;
  });
  const id = await app.enqueue();
  await app.fixture.spy.next("job.waits");
  const children = await app.fixture.rows(
    "select id::int, payload from queue_jobs where name = 'child' order by payload",
  );
  expect(children.map(({ payload }) => payload)).toEqual(["ada", "ben", "shared"]);
  const ids = children.map((child) => Number(child["id"]));

  await admin.runNow(app.fixture.db, ids[0] ?? 0);
  await app.result(ids[0] ?? 0);
  const prune = expiredJobs(
    tableNames(),
    FEATURE_SQL,
    { outcome: "done", olderThanMs: 0 },
    CHILDREN_TO_PRUNE,
  );
  expect(await prune.remove(drizzleExecutor(app.fixture.db), ids)).toBe(1);
  expect(await app.fixture.job(id)).toMatchObject({ status: "queued", leaseVersion: 2 });
  for (const child of ids.slice(1)) await admin.runNow(app.fixture.db, child);
  expect(await app.result(id)).toEqual(["ben", "shared"]);
});

test("a job in a tight restart loop can be cancelled, and is requeued with its latest payload", async () => {
  let isEndless = true;
  await using _worker = await app.start(({ payload, step }) =>
    isEndless ? step.restart("ben") : payload,
  );
  const id = await app.enqueue();
  await waitForEvents("job.restarted", 3);
  await admin.cancel(app.fixture.db, id);
  await waitUntil(
    "the job is cancelled",
    async () => (await app.fixture.job(id))?.status === "cancelled",
  );
  isEndless = false;
  await admin.requeue(app.fixture.db, id, { fromStart: true });
  expect(await app.result(id)).toBe("ben");
});

test("a requeue with `fromStart: true` replays only the messages received since the last step.restart", async () => {
  const received: unknown[] = [];
  let failures = 0;
  const id = await app.enqueue();
  for (const value of ["1", "2", "3", "."]) await app.approve(value);
  await using _worker = await app.start(async ({ step }) => {
    const message = await step.waitFor("approved", "ada");
    if (message === "2" && failures++ < 2) throw new FailJob("Not now.");
    await step("show", () => received.push(message));
    return message === "." ? "end" : step.restart("ada");
  });
  for (const times of [1, 2]) {
    await waitUntil("the job has failed", () => app.fixture.spy.all("job.failed").length === times);
    expect(await admin.requeue(app.fixture.db, id, { fromStart: true })).toBe("requeued");
  }
  expect(await app.result(id)).toBe("end");
  expect(received).toEqual(["1", "2", "3", "."]);
});

const payload = z.object({ n: z.int().default(0) });
const loopingQueue = createQueue({
  jobs: defineJobs({
    endless: defineJob({ payload }),
    other: defineJob({ payload }),
  }),
});

test("a job that calls step.restart in a tight loop does not starve other jobs", async () => {
  await loopingQueue.enqueueNow(app.fixture.db, "endless", {});
  await using worker = createWorker({
    queue: loopingQueue,
    db: app.fixture.db,
    concurrency: 1,
    instrumentation: app.fixture.spy.listener,
    handlers: { endless: ({ payload, step }) => step.restart({ n: payload.n + 1 }), other() {} },
  });
  await worker.start();
  await waitForEvents("job.restarted", 3);
  const { id } = await loopingQueue.enqueueNow(app.fixture.db, "other", {});
  await app.result(id);
  await waitForEvents("job.restarted", app.fixture.spy.all("job.restarted").length + 3);
  expect(app.fixture.spy.all("lease.lost")).toEqual([]);
});

test("a drain returns despite an endlessly restarting job, and leaves it queued", async () => {
  const { id } = await loopingQueue.enqueueNow(app.fixture.db, "endless", {});
  const drain = createDrain({
    queue: loopingQueue,
    db: app.fixture.db,
    maxDuration: { seconds: 5 },
    handlers: { endless: ({ payload, step }) => step.restart({ n: payload.n + 1 }), other() {} },
  });
  expect(await drain.now()).toMatchObject({ failed: 0, retrying: 0 });
  expect(await app.fixture.job(id)).toMatchObject({ status: "queued", attempts: 0 });
  expect(await getPayload(id)).not.toEqual({ n: 0 });
});

test("drainJobs follows restarts to completion, and names an endlessly restarting job on timeout", async () => {
  const { db } = app.fixture;
  const drainUpTo = (last: number, timeoutMs: number) =>
    drainJobs({
      queue: loopingQueue,
      db,
      timeout: { milliseconds: timeoutMs },
      handlers: {
        endless: ({ payload: { n }, step }) => (n < last ? step.restart({ n: n + 1 }) : undefined),
        other() {},
      },
    });
  const { id } = await loopingQueue.enqueueNow(db, "endless", {});
  expect(await drainUpTo(3, 20_000)).toMatchObject({ done: [{ id }] });
  await loopingQueue.enqueueNow(db, "endless", {});
  await expect(drainUpTo(Infinity, 1_500)).rejects.toThrow('Job "endless" has restarted.');
});

test("runHandler simulates step.restart with the new payload, new idempotency keys and unread messages", async () => {
  const keys = new Set<string>();
  const flow: Flow = async ({ payload, step }) => {
    const message = await step.waitFor("approved", "ada");
    await step("note", (key) => keys.add(key).size);
    void step.waitFor("approved", "ada", { as: "unread" });
    return step.restart(payload + message);
  };
  const steps = createTestSteps(queue);
  const options = {
    queue,
    db: app.fixture.db,
    name: "flow",
    payload: "ada",
    handlers: { flow },
  } as const;
  for (const value of ["1", "2"]) steps.send("approved", "ada", value);
  const run = () => runHandler({ ...options, steps });
  expect(await run()).toEqual({ kind: "wait", dueInMs: 0, restart: { payload: "ada1" } });
  expect(steps.taken).toEqual([]);
  expect(await run()).toEqual({ kind: "wait", dueInMs: 0, restart: { payload: "ada12" } });
  expect(await run()).toEqual({ kind: "wait", dueInMs: Infinity });
  expect(keys.size).toBe(2);
});

test("the parameter of step.restart has the type of the job's payload", () => {
  type HandlerStep = Parameters<
    HandlerFor<typeof loopingQueue, "endless", Fixture["db"]>
  >[0]["step"];
  expectTypeOf<HandlerStep["restart"]>().parameter(0).toEqualTypeOf<{ n?: number | undefined }>();
  expectTypeOf<HandlerStep>().toExtend<
    Step<typeof loopingQueue.jobs, NoMessages, TxOf<Fixture["db"]>>
  >();
});
