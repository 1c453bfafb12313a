/** `lost-log.heavy.test.ts` has the whole table. */
import { expect, test } from "vitest";
import { createLoggingApp, DONE, HAS_FULL_DISK } from "./lost-log.js";

const app = await createLoggingApp();

test.runIf(HAS_FULL_DISK).each([
  ["runUntilSignal", "a closed pipe"],
  ["worker", "a full disk"],
] as const)("%s finishes its jobs and obeys SIGTERM while it logs to %s", async (runner, loss) => {
  expect(await app.runTwoJobs(runner, "both", loss)).toEqual({ exit: 0, jobs: [DONE, DONE] });
});
