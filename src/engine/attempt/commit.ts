/**
 * Runs the effect of a handler and completes its job in one transaction.
 *
 * Invariant: of all attempts at a job, at most one commits its effect. The last statement of the
 * transaction moves the job from `running` to `done`, and only if the attempt still has the current
 * lease version.
 */
import { attemptError, type HeldJob, refuseWhenAborted } from "../hold/held-job.js";
import { type Guard, type GuardAnswer, refusedBy } from "./commit-sql.js";
import type { GuardedTransaction, GuardSender } from "./guarded-transaction.js";

export interface CommitOptions {
  readonly transact: GuardedTransaction;
  readonly guard: Guard;
  /**
   * Checks a result and gives the JSON to store, or null. Throws an error that ends the attempt.
   */
  readonly resultText: (held: HeldJob, result: unknown) => string | null;
}

/** Runs an app's effect and completes its job in one transaction. */
export type CommitJob = (held: HeldJob, effect: (tx: never) => unknown) => Promise<unknown>;

/** The same for one job. */
export type CommitEffect = (effect: (tx: never) => unknown) => Promise<unknown>;

/** Creates `commit` for all jobs of a worker. */
export function createCommit(options: CommitOptions): CommitJob {
  return async (held, effect) => {
    refuseWhenOver(held);
    held.commit = "committing";
    let goesWithCommit = false;
    const end = await options.transact(held, {
      effect: (tx) => effect(tx as never),
      async guard(executor, result, closeWith) {
        goesWithCommit = await complete(options, held, { executor, closeWith }, result);
      },
      onUnanswered() {
        held.commit = "unknown";
      },
    });
    held.commit = end.fate;
    if (end.fate === "committed") return end.result;
    if (goesWithCommit) refuse(held, refusedBy(end.error));
    throw end.error;
  };
}

function refuseWhenOver(held: HeldJob): void {
  if (held.commit !== "none") {
    throw attemptError(
      held,
      "COMMITTED_TWICE",
      "commit was called again while or after it succeeded. Put all effects into one commit.",
    );
  }
  refuseWhenAborted(held);
  if (held.phase !== "running" || held.hasRunEnded)
    throw attemptError(held, "LEASE_LOST", "commit was called after the attempt had ended.");
}

/**
 * Completes the job, as the last thing before COMMIT.
 *
 * @returns Whether that travels with COMMIT, which then errors if the job is not held any more.
 * @throws {AttemptError} when it is not held any more.
 */
async function complete(
  { guard, resultText }: CommitOptions,
  held: HeldJob,
  { executor, closeWith }: GuardSender,
  result: unknown,
): Promise<boolean> {
  const { id, leaseVersion, claimedUs, idempotencyKey } = held.job;
  const attempt = {
    id,
    leaseVersion,
    claimedUs,
    hasIdempotencyKey: idempotencyKey !== null,
    result: resultText(held, result),
    progress: held.progress,
  };
  const closing = closeWith && guard.withCommit(attempt);
  if (closing === undefined) refuse(held, await guard.run(executor, attempt));
  else closeWith?.(closing);
  return closing !== undefined;
}

/** @throws {AttemptError} that says why nothing of a commit was written. */
function refuse(held: HeldJob, answer: GuardAnswer | undefined): void {
  if (answer === "lost")
    throw attemptError(
      held,
      "LEASE_LOST",
      "another attempt may hold the job now; nothing of this commit was written.",
    );
  if (answer === "already_processed")
    throw attemptError(
      held,
      "ALREADY_PROCESSED",
      "its key is recorded; nothing of this commit was written.",
    );
}
