import { randomUUID } from "node:crypto";
import { setTimeout as pauseFor } from "node:timers/promises";
import { sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { JobFailedError, type StepFailedError } from "drizzle-queue";
import type { ChildResult } from "drizzle-queue/worker";
import type { ChildEntry } from "../ledger/entries.js";
import { FETCH_TRIES, STREAM_WORDS, stepChildJobNumber } from "../plan/numbers.js";
import { type Attempt, type CrashStep, PlannedError } from "./attempt.js";
import type { CrashQueue } from "./jobs.js";

type Tx = Parameters<Parameters<NodePgDatabase["transaction"]>[0]>[0];

const SLEEP_SECONDS = 0.2;

/** Returns functions that log when a step starts and which value it returns to the handler. */
function createStepLogger({ payload: { round = 0 }, job, version, tools }: Attempt) {
  const facts = { who: tools.who, jobId: job.id, round, version };
  return {
    logStart: (name: string, key?: string, attempt?: number): void =>
      tools.journal.write({ what: "step", ...facts, name, key, attempt }),
    logValue: (name: string, value: unknown): void =>
      tools.journal.write({ what: "known", ...facts, name, value }),
  };
}

/** Runs a step that returns a random value. It has the same name before and after the restart. */
async function runRandomStep(attempt: Attempt): Promise<void> {
  const { logStart, logValue } = createStepLogger(attempt);
  const dice = await attempt.step("dice", (key) => {
    logStart("dice", key);
    return randomUUID();
  });
  logValue("dice", dice);
}

/** Runs steps that throw, get aborted or lose a race, then calls `step.restart()`. */
export async function runBeforeRestart(attempt: Attempt): Promise<never> {
  const { payload, step } = attempt;
  const { logStart, logValue } = createStepLogger(attempt);
  const key = String(payload.no);
  await runRandomStep(attempt);
  await pay(attempt);
  const fetched = await fetchWithRetries(attempt);
  // This wait stays open, and the restart has to delete it.
  void step.sleep("never over", { days: 1 });
  await step("stream", () => stream(attempt));
  // The stream may end before the wait is written. This step is recorded beside the open wait in
  // any case.
  await step("summary", (stepKey) => logStart("summary", stepKey));
  // Log only after a later step is recorded. Until then, a requeue would retry the failed step.
  logValue("fetched", fetched);

  const early = await step.race([
    step.waitFor("answer", key),
    step.sleep("patience", { seconds: SLEEP_SECONDS }),
  ]);
  logValue("race", early ?? "patience");
  logValue("answer", early ?? (await step.waitFor("answer", key, { as: "late" })));
  // This unawaited wait may consume the next message. The job must still receive it after the
  // restart.
  void step.waitFor("answer", key, { as: "unread" });
  return step.restart({ ...payload, round: 1 });
}

/** The "card" step throws until it has no retry left. After its fallback, it must not run again. */
async function pay(attempt: Attempt): Promise<void> {
  const { logStart } = createStepLogger(attempt);
  try {
    await attempt.step("card", (key) => {
      logStart("card", key);
      throw new PlannedError("declined");
    });
  } catch (error) {
    if ((error as { readonly code?: unknown }).code !== "PLANNED") throw error;
    await attempt.step("invoice", (key) => logStart("invoice", key));
    await attempt.step("reminder", (key) => logStart("reminder", key));
  }
}

/** The step's first attempt throws. For odd-numbered jobs, so does the last. */
async function fetchWithRetries(attempt: Attempt): Promise<string> {
  const { logStart } = createStepLogger(attempt);
  try {
    return await attempt.step(
      "fetch",
      (key, { attempt: nth }) => {
        logStart("fetch", key, nth);
        if (nth === 1 || attempt.payload.no % 2 === 1) throw new PlannedError("unreachable");
        return "fetched";
      },
      { maxAttempts: FETCH_TRIES, backoff: { seconds: SLEEP_SECONDS } },
    );
  } catch (error) {
    if ((error as Error).name !== "StepFailedError") throw error;
    return `failed after ${(error as StepFailedError).attempts} tries`;
  }
}

/**
 * Counts words and returns a partial result on abort, as LLM clients do. For even-numbered jobs it
 * is slow enough to be interrupted by shutdowns and cancels.
 */
async function stream({ payload, signal, tools }: Attempt): Promise<number> {
  const wordMs = payload.no % 2 === 0 ? tools.leaseMs / STREAM_WORDS : 1;
  let words = 0;
  for (; words < STREAM_WORDS && !signal.aborted; words += 1) await pauseFor(wordMs);
  return words;
}

/** Runs one step of every kind, after the restart. */
export async function runAfterRestart(attempt: Attempt): Promise<void> {
  const { payload, job, version, tools, step } = attempt;
  const { no } = payload;
  const { logStart, logValue } = createStepLogger(attempt);
  const write = (name: string) => async (tx: Tx) => {
    logStart(name);
    await tx.execute(
      sql`insert into ledger.step_effects (job_id, round, name, version, who) values (${job.id}, 1, ${name}, ${version}, ${tools.who})`,
    );
    return name;
  };

  await runRandomStep(attempt);
  attempt.progress({ note: "The dice are cast." });
  const quick = async (key: string): Promise<string> => {
    logStart("quick", key);
    // The jitter sometimes records this step while the "write" step is committing.
    await pauseFor(Math.random() * 6);
    return "quick";
  };
  // Every replay must see the same winner.
  logValue(
    "winner",
    await Promise.race([step.commit("write", write("write")), step("quick", quick)]),
  );

  await step.sleep("nap", { seconds: SLEEP_SECONDS });
  logValue("answer", await step.waitFor("answer", String(no)));

  // Concurrent waits: the handler resumes when the last one resolves.
  const ends = await Promise.all([
    resultOrError(step, leaf(no, 0), "leaf"),
    step.jobs("leaf", [leaf(no, 1), leaf(no, 2)], { as: "others" }),
    step.jobs("broken-leaf", [{ ...leaf(no, 3), kind: "broken-leaf" }]),
  ]);
  logValue("leaves", ends.flat().map(childEntry));
  // The idempotency key matches the child that has just finished.
  await resultOrError(step, leaf(no, 0), "again");
  await step.commit("last", write("last"));
}

const leaf = (no: number, index: number) => ({
  no: stepChildJobNumber(no, index),
  kind: "leaf",
  workMs: 0,
  fails: 0,
  text: "",
});

type ChildPayload = ReturnType<typeof leaf>;
type ChildOutcome = ChildResult<CrashQueue["jobs"]["leaf"]>;

async function resultOrError(
  step: CrashStep,
  leaf: ChildPayload,
  as: string,
): Promise<ChildOutcome[]> {
  try {
    const result = await step.job("leaf", leaf, { as, idempotencyKey: String(leaf.no) });
    return [{ status: "done", id: result.jobId, result }];
  } catch (error) {
    if (!(error instanceof JobFailedError)) throw error;
    return [{ status: error.reason, id: error.jobId, error: null }];
  }
}

const childEntry = (
  end: ChildOutcome | ChildResult<CrashQueue["jobs"]["broken-leaf"]>,
): ChildEntry => ({
  id: end.id,
  status: end.status,
  dice: end.status === "done" ? (end.result?.dice ?? null) : null,
});
