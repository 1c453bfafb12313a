/**
 * Runs the effect of a handler and completes its job in one transaction.
 *
 * Invariant: of all attempts at a job, at most one commits its effect. The last statement of the
 * transaction moves the job from `running` to `done`, and only if the attempt still has the current
 * lease version.
 */

import type { Emit } from "../../base/events.js";
import { LastWrite } from "../../db/drivers/last-write.js";
import type { Executor } from "../../db/executor.js";
import type { AttemptErrorCode } from "../../errors.js";
import { assertCommitCompletes } from "../attempt/stopped-early.js";
import { runCommitCallback } from "../lease/act-as-job.js";
import { attemptError, type LeasedJob, throwIfAborted } from "../lease/leased-job.js";
import { type CommitOptions, parseCommitOptions } from "./commit-callback.js";
import type { CommitGuard } from "./commit-sql.js";
import type { JobTransactions } from "./job-transaction.js";

export interface CommitDeps {
  /** For jobs with `cancelsRunning`, `features/debounce/worker.ts` decorates the runner. */
  readonly jobTransactions: JobTransactions;
  readonly guard: CommitGuard;
  /** Validates a result and returns the JSON to store, or null. Throws if the result is invalid. */
  readonly serializeResult: (leased: LeasedJob, result: unknown) => string | null;
  readonly emit: Emit;
}

/**
 * Runs `effect`, the callback that a handler passed to `commit`, and marks the job done in the same
 * transaction.
 */
export type CommitJobFn = (
  leased: LeasedJob,
  effect: (tx: never) => unknown,
  options?: CommitOptions,
) => Promise<unknown>;

/** The `commit` function that one job's handler receives. */
export type HandlerCommitFn = (
  effect: (tx: never) => unknown,
  options?: CommitOptions,
) => Promise<unknown>;

/** Creates `commit` for all jobs of a worker. */
export function createCommit(options: CommitDeps): CommitJobFn {
  return async (leased, effect, commitOptions) => {
    const isolationLevel = parseCommitOptions(commitOptions);
    assertCanCommit(leased);
    assertCommitCompletes(options.emit, [leased]);
    leased.recordCommit("committing");
    leased.output?.onHandlerEnd();
    const transaction = await options.jobTransactions.run(leased, {
      isolationLevel,
      effect: (tx, _, callApp) =>
        runCommitCallback(leased, tx, () => callApp(() => effect(tx as never))),
      // A handler that has its signal may be refused after an abort, which the server cannot see.
      mayHoldWrite: () => leased.definition.result === undefined && !leased.usageTrackedSignal,
      guard: (executor, result) => completeJob(options, leased, executor, result),
      evidence: () => ({ attempt: leased.job }),
      onCommitInDoubt: () => leased.recordCommit("unknown"),
    });
    leased.recordCommit(transaction.status);
    if (transaction.status !== "committed") throw transaction.error;
    const { result } = transaction;
    return result instanceof LastWrite ? result.getCommittedResult() : result;
  };
}

function assertCanCommit(leased: LeasedJob): void {
  if (leased.commit !== "none")
    throw attemptError(
      leased,
      "COMMITTED_TWICE",
      "commit was called again while in progress or after it succeeded. Put all effects into one commit.",
    );
  throwIfAborted(leased);
  if (leased.phase !== "running" || leased.hasRunEnded)
    throw attemptError(leased, "LEASE_LOST", "commit was called after the attempt had ended.");
}

/** @throws {AttemptError} if the lease is lost or the idempotency key was already processed. */
async function completeJob(
  { guard, serializeResult, emit }: CommitDeps,
  leased: LeasedJob,
  executor: Executor,
  result: unknown,
): Promise<void> {
  assertCommitCompletes(emit, [leased]);
  const { id, leaseVersion, claimedUs, idempotencyKey } = leased.job;
  const status = await guard.run(executor, {
    id,
    leaseVersion,
    claimedUs,
    hasIdempotencyKey: idempotencyKey !== null,
    result: serializeResult(leased, result),
    progress: leased.progress,
  });
  const rollbackError = (code: AttemptErrorCode, reason: string): Error =>
    attemptError(leased, code, `${reason}; this commit wrote nothing.`);
  if (status === "lost") throw rollbackError("LEASE_LOST", "another attempt may own the job now");
  if (status === "already_processed")
    throw rollbackError("ALREADY_PROCESSED", "its idempotency key was already processed");
}
