import { expect, test } from "vitest";
import { tableNames } from "../../src/db/table-names.js";
import { formatDuration } from "../../src/feature-admin/format.js";
import { formatCommand, formatPreciseDuration } from "../../src/operator/text/format.js";

const DAY_MS = 86_400_000;

test.each([
  [-5, "0 s"],
  [29_990, "30 s"],
  [119_400, "119 s"],
  [119_990, "2 min"],
  [299_000, "5 min"],
  [7_199_000, "2 h"],
  [2 * DAY_MS - 1_000, "2 days"],
  [3 * DAY_MS - 1_000, "3 days"],
  [3.4 * DAY_MS, "3 days"],
  [1_095 * DAY_MS, "3 years"],
])("rounds %d ms to %s", (ms, text) => {
  expect(formatDuration(ms)).toBe(text);
});

test("a precise duration that rounds to a second is shown in seconds", () => {
  expect(formatPreciseDuration(999.7)).toBe("1.0 s");
});

test.each([
  [{}, ""],
  [{ schema: "staging" }, " --schema staging --prefix queue_"],
  [{ prefix: "" }, " --schema public --prefix ''"],
])("a command that the dashboard suggests for the tables %j has the flags %j", (options, flags) => {
  expect(formatCommand("doctor", tableNames(options))).toBe(`npx drizzle-queue doctor${flags}`);
});
