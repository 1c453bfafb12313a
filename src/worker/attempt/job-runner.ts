import { completeBatch } from "../../queries/settle/complete-batch.js";
import { guardJob } from "../../queries/settle/guard-job.js";
import { holdBatch } from "../../queries/settle/hold-batch.js";
import { createCommitBatch } from "../batch/commit-batch.js";
import { createRunBatch, type RunBatchOptions } from "../batch/run-batch.js";
import type { WorkerContext } from "../context.js";
import type { Batch } from "../hold/batch.js";
import type { HeldJob } from "../hold/held-job.js";
import type { RunJob } from "../hold/holdings.js";
import { resultText } from "./attempt-end.js";
import { createCommit } from "./commit.js";
import type { Outcome } from "./outcome.js";
import { createRunJob, type RunJobOptions } from "./run-job.js";

/** Creates the way of a worker's jobs through their handlers, `commit` included. */
export function createJobRunner(
  context: WorkerContext,
  ofFeatures: Pick<RunJobOptions, "steps" | "progress" | "onUnreadable">,
): RunJob {
  const { tables, transact, maxResultBytes } = context;
  const { processedKeysMs } = context.settings.retention;
  return runEither({
    ...context,
    ...ofFeatures,
    isReadOnly: context.connections.access.ask,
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
  return (held, batch, holdings) =>
    batch === undefined ? runAlone(held, batch, holdings) : runTogether(held, batch);
}
