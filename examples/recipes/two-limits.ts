/** Downloads at most two files at a time from each host, and at most ten for each customer. */
import { createHash } from "node:crypto";
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

/** Replace this with your own code, which must be safe to repeat. */
export const services = {
  download: async (url: string, _signal: AbortSignal): Promise<void> => console.log(url),
};

const file = z.object({ customer: z.string(), url: z.url(), tries: z.int().default(1) });
const laneOf = (url: string) => createHash("sha256").update(url).digest().readUInt32BE() % 10;

export const queue = createQueue({
  jobs: {
    download: defineJob({
      payload: file,
      queue: "downloads",
      limitKey: ({ url }) => new URL(url).hostname,
      orderingKey: ({ customer, url }) => [customer, laneOf(url)],
      idempotencyKey: ({ customer, url, tries }) => [customer, url, tries],
    }),
    downloadLater: defineJob({ payload: file }),
  },
  limits: { downloads: { perKey: { running: 2 } } },
});

export const handlers = defineHandlers(queue, db, {
  download: async ({ payload, signal, commit }) => {
    try {
      await services.download(payload.url, signal);
    } catch (error) {
      signal.throwIfAborted();
      if (payload.tries >= 5) throw new FailJob(`Gave up on ${payload.url}: ${String(error)}`);
      // An ordinary retry would block the lane while it waits, so wait in a job without a lane.
      const next = { ...payload, tries: payload.tries + 1 };
      const delay = { seconds: 10 * 2 ** payload.tries };
      await commit((tx) => queue.enqueue(tx, "downloadLater", next, { delay }));
    }
  },
  downloadLater: async ({ payload, commit }) => {
    await commit((tx) => queue.enqueue(tx, "download", payload));
  },
});
