import { createQueue, defineJob, defineJobs, type QueueLimits } from "drizzle-queue";
import { expect, test } from "vitest";
import { z } from "zod";

const payload = z.object({});
const jobs = defineJobs({
  note: defineJob({ payload }),
  call: defineJob({ payload, queue: "calls" }),
});

test("createQueue exposes the given limits, and defaults to none", () => {
  const limits = { calls: { running: 5, starts: { count: 100, perMs: 1_000 } } };
  expect(createQueue({ jobs, limits }).limits).toEqual(limits);
  expect(createQueue({ jobs }).limits).toEqual({});
});

test.each<[string, unknown]>([
  ["limits must be an object", null],
  [
    'a limit is set for queue "cals", which no job uses. Known queues: default, calls.',
    { cals: { running: 1 } },
  ],
  ["limits.calls must be an object", { calls: 5 }],
  ["limits.calls has no limit", { calls: {} }],
  ['limits.calls: unknown option "concurrency"', { calls: { concurrency: 5 } }],
  ["limits.calls.running must be a number from 1 to 1000", { calls: { running: 0 } }],
  ["limits.calls.running must be an integer", { calls: { running: 1.5 } }],
  ["limits.calls.starts must be an object", { calls: { starts: 100 } }],
  ["limits.calls.starts.count must be", { calls: { starts: { count: 1_001, perMs: 1_000 } } }],
  ["limits.calls.starts.per must be", { calls: { starts: { count: 1 } } }],
  [
    'limits.calls.starts: unknown option "every"',
    { calls: { starts: { count: 1, every: 1_000 } } },
  ],
])("rejects invalid limits: %s", (message, limits) => {
  expect(() => createQueue({ jobs, limits: limits as QueueLimits })).toThrow(
    expect.objectContaining({
      code: "INVALID_OPTION",
      message: expect.stringContaining(`createQueue(): ${message}`),
    }),
  );
});
