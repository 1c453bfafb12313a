/** Runs handlers and hooks without a database, so that an abort can arrive at any point. */

import { setImmediate as nextTurn } from "node:timers/promises";
import { drizzle } from "drizzle-orm/pg-proxy";
import { createQueue, defineJob } from "drizzle-queue";
import { runBatch } from "drizzle-queue/testing";
import type { HandlerContext, RunHandler } from "drizzle-queue/worker";
import { describe, expect, test, vi } from "vitest";
import { z } from "zod";
import type { QueueEvent } from "../../../src/base/events.js";
import { markFromOwnServer } from "../../../src/db/errors/sql-errors.js";
import type { Outcome } from "../../../src/engine/attempt/outcome.js";
import { createRunJob, type RunJobOptions } from "../../../src/engine/attempt/run-job.js";
import { type HookOptions, withHooks } from "../../../src/engine/attempt/run-with-hooks.js";
import { createCommit } from "../../../src/engine/commit/commit.js";
import type { LeaseCheckResult } from "../../../src/engine/commit/commit-sql.js";
import { runCleanups, runRemainingCleanups } from "../../../src/engine/lease/deferred.js";
import type { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { createGate } from "../../support/fixture.js";
import { codedError, errorWith, fakeTransaction, leaseJob } from "./attempt-fixture.js";

const definition = defineJob({ payload: z.void() });
type Context = HandlerContext<typeof definition, "report", unknown>;
type Handler = (context: Context, leased: LeasedJob) => unknown;
type Setup = Partial<HookOptions & { leased: LeasedJob; guard: LeaseCheckResult }>;

async function run(handler: Handler, { leased = leaseJob(), guard, ...setup }: Setup = {}) {
  const events: QueueEvent[] = [];
  const commit = createCommit({
    guard: { run: async () => guard ?? "leased" },
    serializeResult: () => null,
    emit: undefined,
    jobTransactions: { run: fakeTransaction({ run: fail }) },
  });
  const handlers: RunJobOptions["handlers"] = { report: (context) => handler(context, leased) };
  const emit = (event: QueueEvent): void => void events.push(event);
  const options = { handlers, commit, emit, ...setup } as RunJobOptions & HookOptions;
  const runJob = withHooks(options, createRunJob(options, vi.fn<() => never>()));
  const outcome = await runCleanups(leased, await runJob(leased, undefined, {} as never));
  return { ...outcome, events };
}

const boom = new Error("boom");
const noop = (): void => {};
const fail = (): Promise<never> => Promise.reject(boom);
const timeOut = (leased: LeasedJob): void => leased.abort("ATTEMPT_TIMED_OUT", "it ended.");
const timedOut = errorWith("it ended.", { code: "ATTEMPT_TIMED_OUT" });

describe("commit", () => {
  const query = drizzle(fail).execute("select 1");
  const circular: unknown[] = [];
  circular.push(circular);
  const tooLate = codedError("25001", "SET TRANSACTION ISOLATION LEVEL must come first");
  const after =
    (change: (leased: LeasedJob) => unknown): Handler =>
    ({ commit }, leased) => {
      change(leased);
      return commit(noop);
    };

  test.for<[string, () => unknown, object?]>([
    ['commit(): unknown option "a"', noop, { a: 1 }],
    ["commit(): isolationLevel must be", noop, { isolationLevel: 1 }],
    ["returned queries", () => [circular, null, { all: [query] }]],
    ["tx.setTransaction cannot", () => Promise.reject(tooLate)],
  ])("rejects with INVALID_OPTION: %s", async ([message, callback, options]) => {
    const error = errorWith(message, { code: "INVALID_OPTION" });
    expect(await run(({ commit }) => commit(callback, options))).toMatchObject({ error });
  });

  test.for<[string, string, Handler, LeaseCheckResult?]>([
    ["COMMITTED_TWICE", "Put all effects into one", ({ commit }) => commit(() => commit(noop))],
    ["LEASE_LOST", "after the attempt had ended", after((leased) => leased.markRunEnded())],
    ["LEASE_LOST", "commit was called after", after((leased) => leased.markFinished())],
    ["LEASE_LOST", "may own the job now; this commit wrote nothing", after(noop), "lost"],
    ["ALREADY_PROCESSED", "already processed; this commit wrote", after(noop), "already_processed"],
  ])("rejects with %s: %s", async ([code, message, handler, guard = "leased"]) => {
    let committing: unknown;
    await run((...args) => (committing = handler(...args)), { guard });
    await expect(committing).rejects.toEqual(errorWith(message, { code }));
  });

  test.for<[string, Handler]>([
    ["is passed to map", ({ commit }) => [noop].map(commit as never)],
    ["returns no query", ({ commit }) => commit(() => [Promise.resolve(), query.getSQL()])],
    ["succeeds at the second call", ({ commit }) => commit(fail).catch(() => commit(noop))],
  ])("completes the job without a warning if it %s", async ([, handler]) => {
    expect(await run(handler)).toEqual({ kind: "committed", events: [] });
  });

  test("fails the attempt with its last real error, even if the handler ignores it", async () => {
    const end = await run(async ({ commit }) => {
      await commit(() => Promise.reject(new Error("earlier"))).catch(noop);
      await Promise.allSettled([commit(fail), commit(noop)]);
    });
    expect(end).toMatchObject({ kind: "retry", error: boom, events: [] });
  });

  test("is awaited if the handler throws meanwhile", async () => {
    const handler: Handler = ({ commit }) => Promise.all([commit(() => nextTurn()), fail()]);
    expect(await run(handler, { emit: undefined })).toMatchObject({ kind: "committed" });
  });

  test.for([
    ["returned", noop],
    ["thrown", fail],
  ] as const)("is reported if the handler has already %s", async ([, end]) => {
    const handler = vi.fn<Handler>(end);
    const leased = leaseJob();
    const { events } = await run(handler, { leased });
    leased.markRunEnded();
    await expect(handler.mock.lastCall?.[0].commit(noop)).rejects.toThrow("had ended");
    const advice = expect.stringContaining("Await it in the handler");
    expect(events).toMatchObject([{ type: "step.ignored", jobId: 1, step: "commit", advice }]);
  });
});

test("a handler that returns after losing its lease may still complete its job", async () => {
  expect(await run((_, leased) => leased.loseLease())).toMatchObject({ kind: "done" });
});

test.for([
  { code: "25006", isReadOnly: true, kind: "release" },
  { code: "25006", isReadOnly: undefined, kind: "retry" },
  { code: "25006", isReadOnly: undefined, isOurs: true, kind: "release" },
  { code: "25006", isReadOnly: false, kind: "retry" },
  { code: "25006", isReadOnly: true, hasTimedOut: true, kind: "retry" },
  { code: "28P01", kind: "release" },
  { code: "23505", kind: "retry" },
])("an error uses no attempt only if the server or the pool is at fault: %j", async (row) => {
  const check = async ([leased]: readonly LeasedJob[]): Promise<void> => leased?.giveUpLease(boom);
  const handler: Handler = (_, leased) => {
    if (row.hasTimedOut) timeOut(leased);
    const error = codedError(row.code);
    if (row.isOurs) markFromOwnServer(error);
    throw error;
  };
  const end = await run(handler, {
    isReadOnly: async () => row.isReadOnly,
    pool: { check } as never,
  });
  expect(end.kind).toBe(row.kind);
});

const jobContext = { schema: z.object({ ids: z.array(z.number()) }), tenant: false } as const;

test.for([
  ["payload", "payload: ", { payload: 1, context: { ids: [] } }],
  ["context", "context: the job has none)", {}],
  ["context", "ids.0: invalid_type; ids.1", { context: { ids: Array(500).fill("a") } }],
] as const)("an unreadable %s is left to any other workers: %s", async ([what, issues, job]) => {
  const error = errorWith(`stored ${what} does not match this worker's schema (${issues}`);
  const onUnreadablePayload = vi.fn<(leased: LeasedJob, error: unknown) => void>();
  const alone = await run(noop, { jobContext, leased: leaseJob(job) });
  expect(alone).toMatchObject({ kind: "fail", error });
  const released = await run(noop, { jobContext, leased: leaseJob(job), onUnreadablePayload });
  expect(released).toMatchObject({ kind: "release", error });
  expect(String(onUnreadablePayload.mock.lastCall?.[1])).toMatch(/^.{1,1200}or fix the row\.$/);
});

test("beforeCommit sees the stored context, even if the handler has changed its own", async () => {
  const beforeCommit = vi.fn<() => Promise<void>>();
  const handler: Handler = (argument) => {
    Object(argument).context.ids.push(2);
    return argument.commit(noop);
  };
  await run(handler, { jobContext, beforeCommit, leased: leaseJob({ context: { ids: [1] } }) });
  expect(beforeCommit.mock.calls).toMatchObject([[{}, { context: { ids: [1] }, job: { id: 1 } }]]);
});

describe("around", () => {
  const loseLease = (leased: LeasedJob): unknown => leased.loseLease();
  test.for<[string, number, typeof timeOut, Outcome | undefined, unknown[]]>([
    ["hangs past its timeout", 1, timeOut, undefined, [timedOut, false]],
    ["hangs past its timeout", 10, timeOut, undefined, [timedOut, true]],
    ["hangs past its lease", 10, loseLease, undefined, [errorWith("lease was lost"), false]],
    ["waits late", 1, timeOut, { kind: "wait", dueInMs: 1 }, [{ isDone: false }, false]],
    ["restarts late", 1, timeOut, { kind: "restart" } as Outcome, [{ isDone: false }, false]],
    ["commits late", 1, timeOut, { kind: "committed" }, [{ isDone: true }, false]],
  ])("sees a handler that %s in attempt %i", async ([, attempts, abort, outcome, expected]) => {
    const leased = leaseJob({ attempts });
    const [observed, emit] = [[] as unknown[], vi.fn<() => void>()];
    const around: Setup["around"] = async ({ job }, next) => {
      observed.push(await next().catch((error: unknown) => error), job.isLastAttempt);
      throw boom;
    };
    void run(() => createGate().opened, { leased, around, emit });
    abort(leased);
    if (outcome?.kind === "committed") leased.recordCommit("committed");
    await (outcome ? runCleanups(leased, outcome) : runRemainingCleanups(leased));
    expect(observed).toEqual(expected);
    expect(emit.mock.calls).toMatchObject([[{ error: { message: "boom" } }]]);
  });

  test.for([1, 10])("sees the timeout of attempt %i, not the error it caused", async (attempts) => {
    const onError = vi.fn<() => never>();
    const around: Setup["around"] = (_, next) => next().catch(onError);
    await run((_, job) => fail().finally(() => timeOut(job)), {
      around,
      leased: leaseJob({ attempts }),
    });
    expect(onError).toHaveBeenCalledWith(timedOut);
  });

  test("still runs a batch in which only the first job was aborted", async () => {
    const batch = { jobs: [leaseJob(), leaseJob({ id: 2 })] } as const;
    timeOut(batch.jobs[0]);
    const setup: Setup = { around: (_, next) => next() };
    const runJob = withHooks(setup as HookOptions, async () => ({ kind: "committed" }));
    expect(await runJob(batch.jobs[1], batch, {} as never)).toEqual({ kind: "committed" });
  });

  test("reports an error after a commit only once, although it passes through the hook", async () => {
    const { events } = await run(({ commit }) => commit(noop).then(fail), {
      around: (_, next) => next(),
    });
    expect(events).toMatchObject([{ type: "handler.errored_after_commit" }]);
  });

  test("cannot start the handler after it has returned", async () => {
    const around = vi.fn<(hooked: unknown, next: RunHandler) => Promise<void>>();
    await run(noop, { around });
    await expect(around.mock.lastCall?.[1]()).rejects.toThrow("or after returning");
  });

  test("writes to the log of every job in a batch", async () => {
    const levels = ["debug", "info", "warn", "error"] as const;
    const ends = await runBatch({
      queue: createQueue({ jobs: { report: definition } }),
      name: "report",
      payloads: [undefined, undefined],
      around({ log }, next) {
        for (const level of levels) log[level]("line");
        return next();
      },
      handlers: { report: { batch: { max: 2 }, run: noop } },
    });
    const lines = levels.map((level) => ({ level, message: "line" }));
    expect(ends.map(({ log }) => log)).toMatchObject([lines, lines]);
  });
});
