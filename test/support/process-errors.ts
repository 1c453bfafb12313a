import { setImmediate } from "node:timers/promises";
import { onTestFinished } from "vitest";

/**
 * Records the errors that would have ended the process, until the current test ends.
 *
 * @returns A function that lists them, including the rejections of the current tick.
 */
export function watchProcessErrors(): () => Promise<readonly unknown[]> {
  const errors: unknown[] = [];
  const record = (error: unknown): void => void errors.push(error);
  process.on("unhandledRejection", record).on("uncaughtException", record);
  onTestFinished(() => {
    process.off("unhandledRejection", record).off("uncaughtException", record);
  });
  return async () => {
    await setImmediate();
    return errors;
  };
}
