import { expect } from "vitest";
import { z } from "zod";
import { waitUntil } from "../../../support/wait-until.js";
import { type Deployment, defineTopic } from "../topic.js";

/**
 * Enqueues a job for each limit key, and runs them on a worker that runs only jobs of that name.
 *
 * @returns The keys in the order in which they were served.
 */
async function serveKeys(
  { release, db }: Deployment,
  name: "mail" | "video",
  keys: string,
): Promise<string> {
  const { createQueue, defineJob } = release.queue;
  const job = defineJob({ payload: z.string(), queue: "media", limitKey: (customer) => customer });
  const limits = { media: { perKey: { running: 5 } } };
  const queue = createQueue({ jobs: { mail: job, video: job }, limits });
  for (const key of keys) await queue.enqueueNow(db, name, key);
  let served = "";
  function serve({ payload }: { payload: string }): void {
    served += payload;
  }
  const options = { queue, db, handlers: { mail: serve, video: serve }, concurrency: 1 };
  await using worker = release.worker.createWorker({ ...options, only: [name] });
  await worker.start();
  await waitUntil("every key is served", () => served.length === keys.length);
  return served;
}

export const keyRounds = defineTopic({
  title: "rounds of limit keys",
  since: "0.10.0",
  async write(writer) {
    await serveKeys(writer, "video", "b");
    await serveKeys(writer, "mail", "d");
    // This one arrives after the mails' round has begun.
    await serveKeys(writer, "mail", "e");
    return null;
  },
  tests: {
    async "each `only` list continues its own round"(upgraded) {
      expect(await serveKeys(upgraded, "video", "abc")).toBe("cab");
      // This round has already served a late arrival, so it wraps around before the next one.
      expect(await serveKeys(upgraded, "mail", "af")).toBe("af");
    },
  },
});
