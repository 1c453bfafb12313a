import { once } from "node:events";
import { sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { cancelledJob, createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, defineHandlers, type WorkerSettings } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({ text: z.string(), does: z.string().optional() });
const orderingKey = () => "chat";
const queue = createQueue({
  jobs: defineJobs({
    answer: defineJob({
      payload,
      orderingKey,
      debounce: { cancelsRunning: true },
      backoff: { hours: 1 },
      lease: { milliseconds: 1_500 },
      whenCancelled: "undo",
    }),
    other: defineJob({ payload, orderingKey }),
    child: defineJob({ payload, queue: "unserved" }),
    undo: defineJob({ payload: cancelledJob(payload) }),
  }),
  messages: { go: z.object({}) },
});
const admin = createAdmin({ queue });
const NO_POLL = { pollInterval: { hours: 1 } };
/** Settings for a worker that neither listens nor polls, so it does not notice a newer job. */
const NO_POLL_OR_LISTEN = { ...NO_POLL, throughPooler: true };

type Tx = Parameters<Parameters<NodePgDatabase["transaction"]>[0]>[0];

let fixture: Fixture;
let log: string[] = [];
let gate = createGate();
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(`create table answers (id serial, text text); create table chats (turn int);
    insert into chats values (0); ${enqueueFunctionSql(queue.tables, 1_000)}`);
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("delete from answers");
  [log, gate] = [[], createGate()];
});
afterAll(() => fixture.close());

const touchChat = (tx: Tx) => tx.execute(sql`update chats set turn = turn + 1`);
const debounceSql = (text: string) =>
  sql`select queue_debounce('answer', ${JSON.stringify({ text })}, 'chat', '0', '0', cancels_running => true)`;

const createHandlers = (db: NodePgDatabase) =>
  defineHandlers(queue, db, {
    async answer({ payload: { text, does = "" }, signal, step, commit }) {
      log.push(`${text} starts`);
      const write = async (tx: Tx): Promise<void> => {
        await touchChat(tx);
        await tx.execute(sql`insert into answers (text) values (${text})`);
        log.push(`${text} writes`);
        if (does.includes("hangs")) await gate.opened;
        if (does.includes("chains")) await queue.enqueue(tx, "answer", { text: "next" });
        if (does.includes("triggers")) await tx.execute(debounceSql("next"));
        // Switch to a role without privileges on the queue's tables, like a tenant's role.
        await tx.execute(sql`set local role pg_monitor`);
      };
      if (does === "listens" && !signal.aborted) await once(signal, "abort");
      if (does === "ignores") await gate.opened;
      if (does === "sleep") await step.sleep("nap", { days: 1 });
      if (does === "message") await step.waitFor("go", "chat");
      if (does === "child") await step.job("child", { text });
      if (does === "retry") throw new Error("Again.");
      await (does.includes("step") ? step.commit("write", write) : commit(write));
    },
    other: ({ payload: { text } }) => void log.push(`${text} starts`),
    child: () => undefined,
    undo: ({ payload: cancelled }) =>
      void log.push(
        `${cancelled.payload?.text} is ${cancelled.isReplaced ? "replaced" : "undone"}`,
      ),
  });

async function start(settings: WorkerSettings) {
  const { db, spy } = fixture;
  const options = { queue, db, handlers: createHandlers(db), instrumentation: spy.listener };
  const worker = createWorker({ ...options, queues: ["default"], ...settings });
  await worker.start();
  return {
    async [Symbol.asyncDispose]() {
      gate.open();
      await worker.stop({ gracePeriod: { seconds: 1 } });
    },
  };
}

const drain = () =>
  drainJobs({ queue, db: fixture.db, handlers: createHandlers(fixture.db), queues: ["default"] });
const enqueue = (text: string, does?: string) =>
  queue.enqueueNow(fixture.db, "answer", { text, does });
const waitForLog = (line: string) => waitUntil(line, () => log.includes(line));
const waitForStatus = ({ id }: { readonly id: number }, status: string) =>
  waitUntil(`job ${id} is ${status}`, async () => (await fixture.job(id))?.status === status);
const readAnswers = async () =>
  (await fixture.rows("select text from answers order by id")).map((row) => row["text"]);
const waitForListener = () =>
  waitUntil(
    "the worker listens",
    async () => (await fixture.rows("table queue_workers")).length > 0,
  );

/** Enqueues a newer job in a transaction that stays open until `end` is called. */
async function openEnqueue(enqueueIn: (tx: Tx) => Promise<unknown>, then?: typeof touchChat) {
  const [hasEnqueued, hasWritten, mayEnd] = [createGate(), createGate(), createGate()];
  let commits = true;
  const ended = fixture.db.transaction(async (tx) => {
    await enqueueIn(tx);
    hasEnqueued.open();
    await then?.(tx);
    hasWritten.open();
    await mayEnd.opened;
    if (!commits) tx.rollback();
  });
  await hasEnqueued.opened;
  return {
    hasWritten: hasWritten.opened,
    async end(how: string) {
      commits = how === "commits";
      mayEnd.open();
      if (commits) return ended;
      await expect(ended).rejects.toThrow("Rollback");
    },
  };
}

const enqueueNewer = (tx: Tx) => queue.enqueue(tx, "answer", { text: "new" });

test.for([
  ["a notification", NO_POLL],
  ["a poll", { pollInterval: { milliseconds: 20 }, throughPooler: true }],
] as const)("%s aborts the signal of the older job, and the newer one runs", async ([, how]) => {
  const old = await enqueue("old", "listens");
  await using _worker = await start(how);
  await waitForLog("old starts");
  if (how === NO_POLL) await waitForListener();
  await waitForStatus(await enqueue("new"), "done");
  await waitForLog("old is replaced");
  expect(await readAnswers()).toEqual(["new"]);
  expect(await admin.requeueMany(fixture.db, [old.id])).toMatchObject([{ answer: "gave_up" }]);
  expect(await admin.requeue(fixture.db, old.id)).toBe("outdated");
  expect(fixture.spy.all("statement.errored")).toEqual([]);
});

test.for(["step hangs", "hangs and chains"])(
  "rejects a replaced job's commit even if its worker was not notified (%s)",
  async (does) => {
    const old = await enqueue("old", does);
    await using _ = await start(NO_POLL_OR_LISTEN);
    await waitForLog("old writes");
    const latest = await enqueue("new");
    gate.open();
    await waitForStatus(latest, "done");
    expect(await fixture.job(old.id)).toMatchObject({ status: "cancelled", attempts: 1 });
    expect(await readAnswers()).toEqual(["new"]);
    await waitForLog("old is replaced");
  },
);

describe("a debounced job whose replacement is enqueued but not yet committed", () => {
  test.for([
    ["commits", "hangs", enqueueNewer, "new"],
    ["commits", "step hangs", (tx: Tx) => tx.execute(debounceSql("new")), "new"],
    ["rolls back", "step hangs", enqueueNewer, "old"],
  ] as const)(
    "the running job's commit waits, without keeping locks, until the enqueue %s (%s)",
    async ([how, does, enqueueIn, written]) => {
      const old = await enqueue("old", does);
      await using _ = await start(NO_POLL_OR_LISTEN);
      await waitForLog("old writes");
      // The enqueuing transaction updates a row that the older job's commit has locked.
      const open = await openEnqueue(enqueueIn, touchChat);
      gate.open();
      await open.hasWritten;
      expect(await fixture.job(old.id)).toMatchObject({ status: "running" });
      await open.end(how);
      await waitUntil("an answer is written", async () => (await readAnswers()).length > 0);
      await waitForStatus(old, written === "old" ? "done" : "cancelled");
      expect(await readAnswers()).toEqual([written]);
      expect(log.filter((line) => line === "old starts")).toHaveLength(1);
    },
  );

  test("the older job can still be claimed and its lease renewed", async () => {
    const old = await enqueue("old", "listens");
    await fixture.rows("update queue_jobs set lease_version = 1");
    const open = await openEnqueue(enqueueNewer);
    await using _ = await start({ pollInterval: { milliseconds: 20 } });
    await fixture.spy.next("leases.renewed", ({ count }) => count === 1);
    await open.end("commits");
    await waitForStatus(old, "cancelled");
    expect(fixture.spy.all("lease.lost")).toEqual([]);
  });
});

test.for(["sleep", "message", "child", "retry"])(
  "a newer job cancels an older one that is waiting for a %s",
  async (does) => {
    const old = await enqueue("old", does);
    await drain();
    await queue.enqueueNow(fixture.db, "other", { text: "other" });
    await drain();
    expect(await fixture.job(old.id)).toMatchObject({ status: "queued" });
    await enqueue("new");
    await drain();
    expect(log.filter((line) => line.endsWith("starts"))).toEqual(
      ["old", "other", "new"].map((text) => `${text} starts`),
    );
    expect(log).toContain("old is replaced");
  },
);

test("starts only the newest of three debounced jobs that were enqueued under REPEATABLE READ", async () => {
  for (const text of ["first", "second", "third"])
    await fixture.db.transaction((tx) => queue.enqueue(tx, "answer", { text }), {
      isolationLevel: "repeatable read",
    });
  await drain();
  expect(log.filter((line) => line.endsWith("starts"))).toEqual(["third starts"]);
  expect(log).toEqual(expect.arrayContaining(["first is replaced", "second is replaced"]));
});

test("a job cancelled by a newer debounced job cannot be requeued, even if enqueued without cancelsRunning", async () => {
  const before = createQueue({ jobs: { answer: defineJob({ payload, orderingKey }) } });
  const old = await before.enqueueNow(fixture.db, "answer", { text: "old", does: "sleep" });
  await drain();
  await enqueue("new");
  await drain();
  expect(log).toContain("old is replaced");
  expect(await admin.requeue(fixture.db, old.id)).toBe("outdated");
});

test.for(["listens", "sleep"])(
  "the whenCancelled job receives isReplaced: false after admin.cancel (handler: %s)",
  async (does) => {
    const old = await enqueue("old", does);
    await using _ = await start({ pollInterval: { milliseconds: 20 } });
    await waitForLog("old starts");
    if (does === "sleep") await waitForStatus(old, "queued");
    await admin.cancel(fixture.db, old.id);
    await waitUntil("the follow-up has run", () => log.length === 2);
    expect(log).toEqual(["old starts", "old is undone"]);
  },
);

test("a cancelled job that is still running is marked as replaced when a newer job is enqueued", async () => {
  const old = await enqueue("old", "ignores");
  await using _ = await start({ pollInterval: { milliseconds: 20 } });
  await waitForLog("old starts");
  await admin.cancel(fixture.db, old.id);
  await enqueue("new");
  const marked = "select from queue_jobs where replaced_at is not null";
  await waitUntil(
    "the job is marked as replaced",
    async () => (await fixture.rows(marked)).length > 0,
  );
  gate.open();
  await waitForLog("old is replaced");
  expect(log).not.toContain("old is undone");
});

test.for(["chains", "triggers"])(
  "a handler that enqueues its own job again inside commit is not cancelled by it (%s)",
  async (does) => {
    await enqueue("old", does);
    await drain();
    expect(await readAnswers()).toEqual(["old", "next"]);
  },
);

test("rejects cancelsRunning with a batch handler", () => {
  const handlers = { answer: { batch: { max: 2 }, run: () => undefined } };
  expect(() => createWorker({ queue, db: fixture.db, only: ["answer"], handlers })).toThrow(
    "has cancelsRunning",
  );
});
