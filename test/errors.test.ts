import { describe, expect, test } from "vitest";
import { SnoozeJob } from "../src/base/snooze-job.js";

describe("SnoozeJob", () => {
  test.each([0, 1, 315_576_000_000])("accepts a delay of %d ms", (delayMs) => {
    expect(new SnoozeJob({ delay: { milliseconds: delayMs } }).delayMs).toBe(delayMs);
  });

  test.each<[unknown, string]>([
    [undefined, "must be an object"],
    [null, "must be an object"],
    [5, "must be an object"],
    [{}, "delay must be a duration"],
    [{ delay: null }, "delay must be a duration"],
    [{ delay: { milliseconds: "5" } }, "delay.milliseconds"],
    [{ delay: { milliseconds: [5] } }, "delay.milliseconds"],
    [{ delay: { milliseconds: Number.NaN } }, "NaN"],
    [{ delay: { milliseconds: -Infinity } }, "-Infinity"],
    [{ delay: { milliseconds: 315_576_000_001 } }, "delay must be a duration from"],
    [{ delay: { seconds: 1 }, throtle: "queue" }, 'unknown option "throtle"'],
  ])("rejects %j, saying %j", (options, message) => {
    expect(() => new SnoozeJob(options as never)).toThrow(
      expect.objectContaining({
        code: "INVALID_OPTION",
        message: expect.stringContaining(message),
      }),
    );
  });
});
