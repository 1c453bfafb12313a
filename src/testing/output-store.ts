/** An in-memory replacement for the output table, used by `runHandler` and `runBatch`. */
import type { LogLine } from "../define/output.js";
import { RESTART_MARKER } from "../features/output/compaction.js";
import type { OutputBatch, OutputRow } from "../features/output/sql.js";
import { createOutputWriters, type OutputFeature } from "../features/output/worker.js";
import type { StepStore } from "./steps/step-store.js";

/** A job's output and log across all its runs so far. */
export interface RecordedOutput {
  readonly output: readonly unknown[];
  readonly log: readonly LogLine[];
}

/** Creates output writers backed by memory, with `getOutput` to read back what a job wrote. */
export function createMemoryOutput(
  store: StepStore,
): OutputFeature & { getOutput(jobId: number): RecordedOutput } {
  const table = store.outputByJobId;
  const getRows = (jobId: number): OutputRow[] => table.get(jobId) ?? [];
  const writers = createOutputWriters({
    async load({ id }) {
      const steps = store.steps();
      const recorded = steps.filter(({ kind }) => kind === "step").map(({ name }) => name);
      // Each `step.restart` writes a marker row to the output. Find the most recent one.
      const restart = getRows(id).findLastIndex(({ notes }) => notes === RESTART_MARKER);
      const rows = getRows(id).map((row, at) => ({ ...row, isBeforeStart: at <= restart }));
      return { rows, steps: steps.length === 0 ? null : recorded };
    },
    async write({ attempt: { id }, rows, isCompaction }: OutputBatch) {
      table.set(id, [...(isCompaction ? [] : getRows(id)), ...rows]);
      return "stored";
    },
    // Skip writing output in the handler's transaction. Nothing is lost, because the same rows are
    // passed to `write` afterwards.
    writeInTransaction: () => Promise.resolve(),
    onCancelled: () => undefined,
    onError: () => undefined,
  });
  return {
    ...writers,
    getOutput(jobId) {
      const output: unknown[] = [];
      for (const { from, chunks } of getRows(jobId))
        if (from !== null) output.splice(from, Infinity, ...JSON.parse(chunks ?? "[]"));
      return { output, log: getRows(jobId).flatMap(({ log }) => JSON.parse(log ?? "[]")) };
    },
  };
}
