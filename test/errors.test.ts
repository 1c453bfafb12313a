import { describe, expect, test } from "vitest";
import { SnoozeJob } from "../src/base/snooze-job.js";

describe("SnoozeJob", () => {
  test.each([0, 0.5, 315_576_000_000])("accepts a delay of %d ms", (delayMs) => {
    expect(new SnoozeJob({ delay: { milliseconds: delayMs } }).delayMs).toBe(delayMs);
  });

  test.each<[unknown, string]>([
    [undefined, "undefined"],
    [null, "undefined"],
    [5, "undefined"],
    [{ delayMs: "5" }, "string"],
    [{ delayMs: [5] }, "object"],
    [{ delayMs: null }, "object"],
    [{ delayMs: Number.NaN }, "NaN"],
    [{ delayMs: -Infinity }, "-Infinity"],
    [{ delayMs: 315_576_000_001 }, "315576000001"],
  ])("rejects %j with a message that ends in 'got %s'", (options, got) => {
    expect(() => new SnoozeJob(options as never)).toThrow(
      expect.objectContaining({
        code: "INVALID_OPTION",
        message: expect.stringMatching(new RegExp(`got ${got}\\.$`)),
      }),
    );
  });
});
