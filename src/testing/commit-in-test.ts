import { resultText } from "../worker/attempt/attempt-end.js";
import { type CommitJob, createCommit } from "../worker/attempt/commit.js";
import type { GuardedTransaction } from "../worker/attempt/guarded-transaction.js";
import { type CommitBatch, createCommitBatch } from "../worker/batch/commit-batch.js";

/** `commit` for jobs without a row. */
export interface CommitInTest {
  readonly commit: CommitJob;
  readonly commitBatch: CommitBatch;
  /** The result that a worker would have stored for a job, as JSON text. */
  resultOf(jobId: number): string | null;
}

/** Makes a worker's `commit`, with the same rules but without the statements on the jobs' rows. */
export function commitInTest(transact: GuardedTransaction, maxResultBytes: number): CommitInTest {
  const stored = new Map<number, string | null>();
  return {
    commit: createCommit({
      transact,
      guard: { run: () => Promise.resolve("held"), withCommit: () => undefined },
      resultText(held, result) {
        const text = resultText(held, result, maxResultBytes);
        stored.set(held.job.id, text);
        return text;
      },
    }),
    commitBatch: createCommitBatch({
      transact,
      hold: (_, items) => Promise.resolve(new Set(items.map(({ id }) => id))),
      complete(_, items) {
        for (const { id, result } of items) stored.set(id, result);
        return Promise.resolve({ isComplete: true, processed: [] });
      },
      maxResultBytes,
    }),
    resultOf: (jobId) => stored.get(jobId) ?? null,
  };
}
