/**
 * Sums the vitest JSON reports in a folder. A step that fails without a failed test counts as one
 * failure. A run without reports counts its steps instead.
 */
import { readdirSync, readFileSync } from "node:fs";
import { join, relative } from "node:path";
import process from "node:process";

const [folder] = process.argv.slice(2);
const read = (file) => readFileSync(join(folder, file), "utf8");
const steps = [...read("steps.txt").matchAll(/ s +(ok|FAILED) +(.+)/g)];
const failedSteps = steps.filter(([, result]) => result === "FAILED").map(([, , name]) => name);
const reports = readdirSync(folder)
  .filter((file) => file.endsWith(".json"))
  .map((file) => ({ step: file.replace(/\.json$/, ""), report: JSON.parse(read(file)) }));
let passed = reports.length > 0 ? 0 : steps.length - failedSteps.length;
let failed = 0;
let skipped = 0;
const explained = new Set();

/** Repeats each failure, so that the end of the log is enough to find it. */
function printFailures({ name, status, message, assertionResults }) {
  if (status !== "failed") return;
  const tests = assertionResults.filter((test) => test.status === "failed");
  const start = (text) => text.split("\n").slice(0, 4).join("\n").slice(0, 600);
  console.log(`FAIL ${relative(".", name)} ${start(message)}`);
  for (const test of tests.slice(0, 3))
    console.log(`  ${test.fullName}\n  ${start(test.failureMessages.join("\n"))}`);
}

for (const { step, report } of reports) {
  report.testResults.forEach(printFailures);
  passed += report.numPassedTests;
  failed += report.numFailedTests;
  skipped += report.numPendingTests + report.numTodoTests;
  if (report.numFailedTests > 0) explained.add(step);
}

for (const step of failedSteps) {
  console.log(`Failed: ${step}`);
  if (!explained.has(step.replaceAll(" ", "-"))) failed += 1;
}
if (skipped > 0) console.log(`${skipped} skipped`);
if (passed === 0 && failed === 0) failed = 1;
console.log(`${passed} passed, ${failed} failed`);
process.exitCode = failed > 0 ? 1 : 0;
