import { expect, test } from "vitest";
import { ChunkList } from "../../../src/features/output/chunk-list.js";
import { RESTART_MARKER } from "../../../src/features/output/compaction.js";
import type { OutputRow, StoredOutputRow } from "../../../src/features/output/sql.js";

const MIB = 1024 * 1024;

/** One job's rows in the output table, and the chunk list of its current run. */
function createOutput() {
  let rows: (StoredOutputRow & Partial<OutputRow>)[] = [];
  const output = {
    list: new ChunkList({ rows, steps: null }),
    write(text: string, step: string | null = null): void {
      output.list.add(JSON.stringify(text), step);
    },
    /** Stores the changes, and returns the chunks that a reader then sees, without padding. */
    flush(): string[] {
      for (const {
        from = null,
        chunks = null,
        notes = null,
        ...row
      } of output.list.takeUnsavedRows())
        rows.push({ ...row, from, chunks, notes, log: null, isBeforeStart: false });
      const seen: string[] = [];
      for (const { from, chunks } of rows)
        if (from !== null) seen.splice(from, Infinity, ...JSON.parse(chunks ?? "[]"));
      return seen.map((text) => text.trimEnd());
    },
    isCut: () => rows.at(-1)?.isCut,
    /** Starts the next run from the stored rows, with these steps recorded. */
    resume(...steps: string[]): void {
      output.list = new ChunkList({ rows, steps });
    },
    restart(): void {
      output.flush();
      const marker = { from: null, chunks: null, log: null, notes: RESTART_MARKER };
      rows = [...rows, marker].map((row) => ({ ...row, isBeforeStart: true }));
      output.list = new ChunkList({ rows, steps: null });
    },
  };
  return output;
}

test("a resumed handler's output outside steps is stored once, and replaced where it differs", () => {
  const output = createOutput();
  output.write("same");
  output.write("old");
  output.write("body", "a");
  output.list.onStepRecorded("a");
  output.flush();
  output.resume("a");
  output.write("same");
  expect(output.list.hasUnsavedChanges).toBe(false);
  output.write("new");
  expect(output.flush()).toEqual(["same", "new", "body"]);
});

test.for([
  ["a crash discards", false, ["kept"]],
  ["a suspension keeps", true, ["kept", "tail"]],
] as const)("%s what was written since the last completed step", ([, suspends, expected]) => {
  const output = createOutput();
  output.write("kept", "a");
  output.list.onStepRecorded("a");
  output.write("tail");
  output.write("unfinished", "b");
  output.flush();
  if (suspends) output.list.keepChunksSinceLastStep();
  output.flush();
  output.resume("a");
  expect(output.flush()).toEqual(expected);
});

test("a fallback replaces a failed step's output, which returns if that step fails the job", () => {
  const output = createOutput();
  output.write("head");
  output.write("half", "talk");
  output.list.onStepError("talk");
  expect(output.flush()).toEqual(["head", "half"]);
  output.write("sorry");
  expect(output.flush()).toEqual(["head", "sorry"]);
  output.list.restoreStepOutput("talk");
  expect(output.flush()).toEqual(["head", "half", "sorry"]);
});

test("a failed step's output survives writes by a parallel step, but not by a later one", () => {
  const output = createOutput();
  output.write("half", "talk");
  output.write("one", "parallel");
  output.list.onStepError("talk");
  output.write("two", "parallel");
  expect(output.flush()).toEqual(["half", "one", "two"]);
  output.write("fallback", "later");
  expect(output.flush()).toEqual(["one", "two", "fallback"]);
});

test("output ends without gaps at its size limit, until the step that exceeded it fails", () => {
  const output = createOutput();
  output.write("fits", "talk");
  output.write("x".repeat(8 * MIB), "talk");
  output.write("would fit", "talk");
  expect([output.flush(), output.isCut()]).toEqual([["fits"], true]);
  output.list.onStepError("talk");
  output.write("fallback");
  expect([output.flush(), output.isCut()]).toEqual([["fallback"], false]);
});

test("output from before a restart survives a failed attempt, and compaction keeps the newest", () => {
  const output = createOutput();
  for (const text of ["a", "b", "c"]) output.write(text.padEnd(0.4 * MIB), "talk");
  output.restart();
  output.write("again", "talk");
  output.list.dropAttemptOutput();
  expect(output.flush()).toEqual(["a", "b", "c"]);
  output.list.dropOldestChunks();
  expect(output.flush()).toEqual(["b", "c"]);
});
