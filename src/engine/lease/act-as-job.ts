/**
 * Lets the objects that belong to a run act as its job, wherever they are called. A limiter that
 * jobs share, such as p-queue, starts each task in the async context of an earlier one (ADR 0041).
 */
import { type AsOwner, ownTransaction } from "../../db/transactions/transaction-owner.js";
import { withOriginalDbRole } from "../../db/transactions/transaction-settings.js";
import { isInRunOf, returnToJob, runAsOwnCall } from "../../define/calling-job.js";
import { returnToOwnKeys } from "../../enqueue/own-key-guard.js";
import { awaitCallback } from "../commit/commit-callback.js";
import { refuseLostWrites } from "../commit/nested-transactions.js";
import type { LeasedJob } from "./leased-job.js";

/** Calls a function in the queue's async context of this job. The app's stores stay as they are. */
export const actAsJob = <T>(leased: LeasedJob, call: () => T): T =>
  returnToJob(leased.hooks?.runningJob, () => returnToOwnKeys(leased, call));

/** Calls the callback that the app passed to `commit` or `step.commit`, after any hook. */
export function runCommitCallback(
  leased: LeasedJob,
  tx: unknown,
  effect: () => unknown,
): Promise<unknown> {
  const beforeCommit = leased.hooks?.beforeCommit;
  const asJob: AsOwner = (call) =>
    actAsJob(leased, beforeCommit ? () => withOriginalDbRole(tx, call) : call);
  // The callback may contain a limiter, so only the calls on `tx` are known to be the job's own.
  const asOwner: AsOwner = (call) => asJob(() => runAsOwnCall(call));
  const isRunning = (): boolean => isInRunOf(leased.hooks?.runningJob);
  const callback = beforeCommit ? () => beforeCommit(tx).then(effect) : effect;
  const run = (): unknown => refuseLostWrites(tx, () => asJob(callback));
  return awaitCallback(() => ownTransaction(tx, { asOwner, isRunning }, run));
}
