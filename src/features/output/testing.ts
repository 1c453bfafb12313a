/** The output table in memory, for handlers that run in a test without tables. */
import type { LogLine } from "../../define/output.js";
import type { EarlierRow, Flush } from "./sql.js";
import { createWriters, type OutputWorker } from "./worker.js";

/** What a job has written in all its runs so far. */
export interface Written {
  readonly output: readonly unknown[];
  readonly log: readonly LogLine[];
}

/** The steps of a job in a test, which last from one run to the next. */
interface Steps {
  steps(): readonly { readonly kind: string; readonly name: string }[];
}

const tables = new WeakMap<Steps, Map<number, EarlierRow[]>>();

/** Gives runs their writers, and tells what each job has written. */
export function outputInTest(store: Steps): OutputWorker & { writtenBy(jobId: number): Written } {
  const table = tables.get(store) ?? new Map<number, EarlierRow[]>();
  tables.set(store, table);
  const rowsOf = (jobId: number): EarlierRow[] => table.get(jobId) ?? [];
  const writers = createWriters({
    async load({ id }) {
      const steps = store.steps();
      const recorded = steps.filter(({ kind }) => kind === "step").map(({ name }) => name);
      return { rows: rowsOf(id), steps: steps.length === 0 ? null : recorded };
    },
    async write({ attempt: { id }, rows }: Flush) {
      // In a test, each run that restarts gets its restart.
      table.set(id, [...rowsOf(id), ...rows.map((row) => ({ ...row, isBeforeStart: true }))]);
      return "stored";
    },
    // The rows come again with the next flush.
    writeIn: () => Promise.resolve(),
    onCancelled: () => undefined,
    onError: () => undefined,
  });
  return {
    ...writers,
    writtenBy(jobId) {
      const output: unknown[] = [];
      for (const { from, chunks } of rowsOf(jobId))
        if (from !== null) output.splice(from, Infinity, ...JSON.parse(chunks ?? "[]"));
      return { output, log: rowsOf(jobId).flatMap(({ log }) => JSON.parse(log ?? "[]")) };
    },
  };
}
