import { completeBatch } from "../../queries/settle/complete-batch.js";
import { guardJob } from "../../queries/settle/guard-job.js";
import { holdBatch } from "../../queries/settle/hold-batch.js";
import type { TableNames } from "../../tables/table-names.js";
import { createCommitBatch } from "../batch/commit-batch.js";
import { createRunBatch, type RunBatchOptions } from "../batch/run-batch.js";
import type { Batch } from "../hold/batch.js";
import type { HeldJob } from "../hold/held-job.js";
import { resultText } from "./attempt-end.js";
import { createCommit } from "./commit.js";
import type { GuardedTransaction } from "./guarded-transaction.js";
import type { Outcome } from "./outcome.js";
import { createRunJob, type RunJob, type RunJobOptions } from "./run-job.js";

export interface JobRunnerOptions extends Omit<RunJobOptions, "commit"> {
  readonly tables: TableNames;
  readonly processedKeysMs: number | null;
  readonly transact: GuardedTransaction;
}

/** Creates the way of a worker's jobs through their handlers, `commit` included. */
export function createJobRunner(options: JobRunnerOptions): RunJob {
  const { tables, processedKeysMs, transact, maxResultBytes } = options;
  return runEither({
    ...options,
    commit: createCommit({
      transact,
      guard: guardJob(tables, processedKeysMs),
      resultText: (held, result) => resultText(held, result, maxResultBytes),
    }),
    commitBatch: createCommitBatch({
      transact,
      hold: holdBatch(tables),
      complete: completeBatch(tables, processedKeysMs),
      maxResultBytes,
    }),
  });
}

/** Creates the function that runs jobs one by one, or as a part of their batch. */
export function runEither(options: RunJobOptions & RunBatchOptions): RunJob {
  const runAlone = createRunJob(options);
  const runBatch = createRunBatch(options);
  const runTogether = (held: HeldJob, batch: Batch): Promise<Outcome> => {
    batch.ends ??= runBatch(batch.jobs);
    return batch.ends.then((ends) => ends.get(held) as Outcome);
  };
  // Not "async": that would keep a frame for each job, and these are many.
  return (held, batch) => (batch === undefined ? runAlone(held) : runTogether(held, batch));
}
