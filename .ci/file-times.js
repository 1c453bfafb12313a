/**
 * A vitest reporter that appends each test file's duration to .ci/out/files.txt. Unlike the JSON
 * report, it includes imports and `beforeAll` hooks, where many files spend most of their time.
 */
import { appendFileSync } from "node:fs";
import { relative } from "node:path";
import process from "node:process";

export default class FileTimes {
  onTestModuleEnd(testModule) {
    const { setupDuration, collectDuration, duration } = testModule.diagnostic();
    const seconds = ((setupDuration + collectDuration + duration) / 1_000).toFixed(1);
    appendFileSync(
      ".ci/out/files.txt",
      `${seconds.padStart(5)} s  ${relative(".", testModule.moduleId)} (${process.env.STEP_NAME})\n`,
    );
  }
}
