/** After a hot reload, or in separate bundles, a process has several copies of the package. */

import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, afterEach, expect, test, vi } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

class Unlisted extends Error {}

test.each(["first", "second", "third"])(
  "the %s copy refuses a handler that tests an unlisted class",
  async () => {
    vi.resetModules();
    const { createDrain } = await import("drizzle-queue/drain");
    const queue = createQueue({
      jobs: { post: defineJob({ payload: z.null(), retryIf: () => false }) },
    });
    await queue.enqueueNow(fixture.db, "post", null);
    const fallback = vi.fn<() => void>();
    await createDrain({
      queue,
      db: fixture.db,
      maxDuration: { minutes: 1 },
      instrumentation: fixture.spy.listener,
      handlers: {
        post: async ({ step }) => {
          await step("primary", () => Promise.reject(new Unlisted("No."))).catch(
            (error: unknown) =>
              error instanceof Unlisted ? step("fallback", fallback) : undefined,
          );
        },
      },
    }).now();
    expect(await fixture.rows("select outcome, last_error from queue_jobs")).toEqual([
      { outcome: "failed", last_error: expect.stringContaining("errorClasses") },
    ]);
    expect(fallback).not.toHaveBeenCalled();
  },
);
