import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DATABASES } from "../../support/drivers.js";
import { createGate } from "../../support/fixture.js";

const result = z.object({ words: z.number() });
const report = defineJob({ payload: z.string(), result, idempotencyKey: (text) => text });
const chat = defineJob({ payload: z.void(), output: z.string(), backoff: () => 0 });
const queue = createQueue({ jobs: defineJobs({ report, chat }) });

describe.each(DATABASES)("on $driver", ({ open }) => {
  let app: AppDatabase;
  beforeEach(async () => {
    app = await open();
  });
  afterEach(() => app.close());

  test("waitForJob returns undefined on timeout, returns a stored result, and throws once that is deleted", async () => {
    const { db } = app;
    const job = await queue.enqueueNow(db, "report", 'a "b" \\ c');
    expect(await queue.waitForJob(db, job, { timeout: { milliseconds: 100 } })).toBeUndefined();
    const waiting = queue.waitForJob(db, job);
    await db.execute(
      sql`update queue_jobs set status = 'done', outcome = 'done', finished_at = now(), result = '{"words":3}'`,
    );
    const outcome = { status: "done", id: job.id, result: { words: 3 } };
    expect(await waiting).toEqual(outcome);
    await db.execute(sql`
      insert into queue_processed_keys (job_id, name, idempotency_key, result)
      select id, name, idempotency_key, result from queue_jobs`);
    await db.execute(sql`delete from queue_jobs`);
    expect(await queue.waitForJob(db, job)).toEqual(outcome);
    await db.execute(sql`delete from queue_processed_keys`);
    await expect(queue.waitForJob(db, job)).rejects.toMatchObject({ code: "JOB_DELETED" });
  });

  test("watch streams an attempt's chunks, then retracts them when the attempt fails", async () => {
    const { db } = app;
    const job = await queue.enqueueNow(db, "chat", undefined);
    const text = 'a "b" \\ \u0000 \ud83d \n ü';
    const chunkReceived = createGate();
    await using worker = createWorker({
      queue,
      db,
      instrumentation: { event: () => undefined },
      handlers: {
        report: () => ({ words: 0 }),
        async chat({ output, log, job: { attempt } }) {
          output.write(attempt === 1 ? "wrong" : text);
          log.info(text);
          await chunkReceived.opened;
          if (attempt === 1) throw new Error("Overloaded");
        },
      },
    });
    await worker.start();
    const chunks: string[] = [];
    for await (const { output } of queue.watch(db, job, { showOutput: true })) {
      chunks.splice(output.from, Infinity, ...output.chunks);
      if (chunks.includes("wrong")) chunkReceived.open();
    }
    expect(chunks).toEqual([text]);
    expect(await createAdmin({ queue }).readOutput(db, job.id)).toMatchObject({
      chunks,
      log: [{ attempt: 1 }, { attempt: 2 }],
    });
  });

  test("waitForJob rejects when the app closes its pool", async () => {
    const other = await open();
    const job = await queue.enqueueNow(other.db, "report", "a");
    const waiting = queue.waitForJob(other.db, job);
    const error = waiting.catch(String);
    await other.close();
    expect(await error).toMatch(/calling end|CONNECTION_ENDED|closed/);
  });
});
