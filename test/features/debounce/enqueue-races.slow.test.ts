import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { expect, test } from "vitest";
import { z } from "zod";
import { DATABASES } from "../../support/drivers.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({
  jobs: {
    soon: defineJob({
      payload: z.object({ product: z.string(), version: z.int() }),
      orderingKey: ({ product }) => product,
      debounce: { delay: { milliseconds: 5 }, maxDelay: { milliseconds: 20 } },
    }),
  },
});

test.each(DATABASES)(
  "on $driver the latest payload is never lost when enqueues race with claims",
  async ({ open }) => {
    const { db, close } = await open();
    const products = ["a", "b", "c"];
    const last = new Map<string, number>();
    await using worker = createWorker({
      queue,
      db,
      pollInterval: { milliseconds: 100 },
      handlers: { soon: ({ payload: { product, version } }) => void last.set(product, version) },
    });
    await worker.start();
    for (let version = 1; version <= 150; version += 1) {
      const items = products.map((product) => ({
        name: "soon" as const,
        payload: { product, version },
      }));
      await db.transaction((tx) => queue.enqueueMany(tx, items));
    }
    const unfinishedSql = sql`select id from queue_jobs where finished_at is null limit 1`;
    await waitUntil("all jobs have finished", async () => {
      const result = await db.execute(unfinishedSql);
      return ("rows" in result ? result.rows : result).length === 0;
    });
    await worker.stop();
    await close();
    expect([...last]).toEqual(expect.arrayContaining(products.map((product) => [product, 150])));
  },
);
