import { drizzle } from "drizzle-orm/postgres-js";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import postgres from "postgres";
import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";

test("start() fails with an install hint if the worker cannot import postgres.js", async () => {
  // Nothing connects: the instance is lazy, and the worker cannot load the driver.
  const db = drizzle(postgres({ path: "/nonexistent" }));
  vi.doMock("postgres", () => Promise.reject(new Error("Cannot find package 'postgres'")));
  onTestFinished(() => vi.doUnmock("postgres"));
  const queue = createQueue({ jobs: { note: defineJob({ payload: z.void() }) } });
  await using worker = createWorker({ queue, db, handlers: { note() {} }, instrumentation: [] });
  await expect(worker.start()).rejects.toMatchObject({
    code: "UNSUPPORTED_DRIVER",
    message: expect.stringContaining("Install postgres next to drizzle-queue"),
  });
});
