import { defineJob } from "drizzle-queue";
import { expect, test } from "vitest";
import { z } from "zod";

const define = (options: object) => () => defineJob({ payload: z.void(), ...options });
const key = (): string => "a";
const keyBlockingOptions = { orderingKey: key, holdKeyWhenFailed: true };

test.for([
  [{ keepKey: "while open", debounce: { key, cancelsRunning: true } }, /without debounce\.$/],
  [
    { ...keyBlockingOptions, idempotencyKey: key, keepKey: "while open" },
    /without holdKeyWhenFailed\.$/,
  ],
  [
    { ...keyBlockingOptions, startWithin: { hours: 1 } },
    /omitted when holdKeyWhenFailed is set\.$/,
  ],
  [{ on: [] }, /at least one message\.$/],
] as const)(
  "defineJob's error for the invalid options %j says what is required",
  ([options, messageSuffix]) => {
    expect(define(options)).toThrow(messageSuffix);
  },
);

test("the error for an unknown option lists the known ones", () => {
  expect(define({ retryLimit: 3 })).toThrow(
    /"retryLimit"\. Known options: (?!.*Ms\b).*\btimeout\b/,
  );
});
