/** Checks the tables of docs/guide/switching.md against our defaults and the settings that we accept. */
import { defineJob } from "drizzle-queue";
import { expect, test } from "vitest";
import { z } from "zod";
import { DEFAULT_BACKOFF } from "../../src/define/backoff.js";
import { readPage, tableRows } from "./pages.js";

const LIBRARIES = [
  "BullMQ",
  "pg-boss",
  "graphile-worker",
  "Inngest",
  "Trigger.dev",
  "QStash",
  "Vercel Workflow",
];
const sections = readPage("docs/guide/switching.md").text.split(/^#+ /m);
const payload = z.void();
const defaults = defineJob({ payload });

function readTable(library: string) {
  const section = sections.find((text) => text.startsWith(`${library}\n`)) ?? "";
  return (section.match(/^\| \w.*/gm) ?? []).map((line) => {
    const [, topic = "", theirs = "", advice = ""] = line.split(/\s*\|\s*/);
    return { topic, theirs, advice };
  });
}

function readRow(library: string, topic: string) {
  const row = readTable(library).find((each) => each.topic === topic);
  if (row === undefined) throw new Error(`The table for ${library} has no row "${topic}".`);
  return row;
}

/** Defines a job with the options that a cell starts with. Returns undefined if it has none. */
function defineAsAdvised(advice: string) {
  const options = /^`(\w+: [^`]+)`/.exec(advice)?.[1];
  if (options === undefined) return undefined;
  // oxlint-disable-next-line typescript/no-implied-eval -- The manual's own text is what is tested.
  const parsed: object = new Function(`return { ${options} };`)();
  return defineJob({ payload, ...parsed });
}

/** Jitter shortens a delay by up to a quarter, and the tables round. */
function expectDelay(delayMs: number | undefined, seconds: number): void {
  expect(delayMs).toBeGreaterThanOrEqual(seconds * 700);
  expect(delayMs).toBeLessThanOrEqual(seconds * 1_010);
}

test("the page states our defaults", () => {
  const rows = tableRows(readPage("docs/guide/switching.md"), ["", "drizzle-queue"]);
  const ours = Object.fromEntries(rows.map((row) => [row[""], row["drizzle-queue"]]));
  expect(ours["attempts"]).toBe(String(defaults.maxAttempts));
  expect(ours["timeout"]).toBe(`${Number(defaults.timeoutMs) / 60_000} minutes`);
  const base = Number(/^Doubles from (\d+) seconds$/.exec(ours["backoff"] ?? "")?.[1]);
  for (const attempt of [1, 2, 3]) {
    expectDelay(DEFAULT_BACKOFF(attempt), base * 2 ** (attempt - 1));
  }
});

test.for(LIBRARIES)("the table for %s advises only options that defineJob accepts", (library) => {
  const definitions = readTable(library).map(({ advice }) => defineAsAdvised(advice));
  expect(definitions.filter(Boolean)).not.toEqual([]);
});

// BullMQ's single attempt needs two settings, which switching-settings.test.ts runs.
test.for(LIBRARIES.slice(1))("the advised attempts equal those of %s", (library) => {
  const { theirs, advice } = readRow(library, "attempts");
  expect(defineAsAdvised(advice)?.maxAttempts).toBe(Number.parseInt(theirs, 10));
});

test.for([
  { library: "BullMQ", seconds: { 1: 0, 5: 0 } },
  { library: "pg-boss", seconds: { 1: 0, 2: 0 } },
  { library: "graphile-worker", seconds: { 1: 2.7, 5: 148, 10: 22_026, 16: 22_026 } },
  { library: "Trigger.dev", seconds: { 1: 1, 9: 10 } },
  { library: "QStash", seconds: { 1: 12, 2: 148, 3: 1_808, 5: 86_400 } },
  { library: "Vercel Workflow", seconds: { 1: 1, 3: 1 } },
])("the advised backoff gives the delays of $library", ({ library, seconds }) => {
  const definition = defineAsAdvised(readRow(library, "backoff").advice);
  expect(definition).toBeDefined();
  for (const [attempt, delay] of Object.entries(seconds)) {
    expectDelay(definition?.backoff?.(Number(attempt)), delay);
  }
});
