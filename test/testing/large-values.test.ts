/** The test kit stops reading a value at its size limit. small-heap.heavy.test.ts measures that. */
import { createQueue, defineJob } from "drizzle-queue";
import { runBatch, runHandler } from "drizzle-queue/testing";
import { expect, test } from "vitest";
import { z } from "zod";

const queue = createQueue({
  jobs: { sum: defineJob({ payload: z.unknown() }) },
  context: { schema: z.unknown(), tenant: false },
});
const job = { queue, name: "sum", handlers: { sum: { batch: { max: 2 }, run() {} } } } as const;

test.each<[string, (value: unknown) => Promise<unknown>]>([
  ["runHandler's payload", (payload) => runHandler({ ...job, payload })],
  ["runHandler's context", (context) => runHandler({ ...job, payload: 1, context })],
  ["runBatch's payload", (payload) => runBatch({ ...job, payloads: [payload] })],
  ["runBatch's context", (context) => runBatch({ ...job, payloads: [1], context })],
])("%s is refused before it is copied", async (_, call) => {
  let wasRead = false;
  const last = new Proxy(
    {},
    {
      ownKeys() {
        wasRead = true;
        return [];
      },
    },
  );
  const value = [...Array.from({ length: 20 }, () => "x".repeat(100_000)), last];
  await expect(call(value)).rejects.toMatchObject({
    code: "INVALID_PAYLOAD",
    message: expect.stringContaining("larger than"),
  });
  expect(wasRead).toBe(false);
});
