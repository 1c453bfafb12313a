/**
 * `drizzle-queue/testing` as tests import it: `drainJobs` may take as long as the test, unless it
 * is given a timeout.
 */
import { drainJobs as drain } from "../../../src/testing/index.js";
import { afterTest, timeLeftMs } from "../current-test.js";

export * from "../../../src/testing/index.js";

export const drainJobs: typeof drain = (options) => {
  const usesDefault = options instanceof Object && options.timeout === undefined;
  const report = drain(
    usesDefault ? { ...options, timeout: { milliseconds: timeLeftMs() } } : options,
  );
  // The promise settles once the drain's worker has stopped. The test handles any rejection.
  afterTest(() => report.catch(() => undefined));
  return report;
};
