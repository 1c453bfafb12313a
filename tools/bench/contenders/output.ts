import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { z } from "zod";
import type { OutputContender, OutputOptions } from "../output-contender.js";

const queue = createQueue({
  jobs: { answer: defineJob({ payload: z.object({}), output: z.string() }) },
});

export function open({ url }: OutputOptions): OutputContender {
  const db = drizzle(new pg.Pool({ connectionString: url }));
  return {
    async write(count, model) {
      await migrate(db, { migrationsFolder: "drizzle" });
      const items = Array.from({ length: count }, () => ({ name: "answer" as const, payload: {} }));
      const jobs = await db.transaction((tx) => queue.enqueueMany(tx, items));
      await createWorker({
        queue,
        db,
        concurrency: count,
        handlers: { answer: ({ step, output }) => step("reply", () => output.pipe(model())) },
      }).start();
      return jobs.map(({ id }) => String(id));
    },
    openReader: async () => undefined,
    async read(id, onChunk) {
      const job = { id: Number(id), name: "answer" } as const;
      for await (const { output } of queue.watch(db, job, { showOutput: true }))
        for (const chunk of output.chunks) onChunk(chunk);
    },
  };
}
