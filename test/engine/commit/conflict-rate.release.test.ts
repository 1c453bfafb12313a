/** Prints how many unrelated SERIALIZABLE commits conflict, for the table in ADR 0016. */
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

const JOBS = 200;
const job = defineJob({ payload: z.int(), maxAttempts: 1 });
const queue = createQueue({ jobs: { work: job, next: job } });

test.for(["only inserts a row", "works for up to 100 ms", "enqueues a keyed job"])(
  "a loop around commit finishes every job whose callback %s",
  { repeats: 4 },
  async (kind) => {
    const { db, rows, spy, close } = await openFixture();
    onTestFinished(close);
    await rows("create table effects (n int)");
    for (let n = 0; n < JOBS; n += 1) await queue.enqueueNow(db, "work", n);
    const retries = new Map<number, number>();
    const handlers = defineHandlers(queue, db, {
      async work({ payload: n, commit }) {
        for (let tries = 1; ; tries += 1) {
          try {
            return await commit(async (tx) => {
              await tx.execute(`insert into effects values (${n})`);
              if (kind.startsWith("works")) await sleep((n * 37) % 100);
              if (kind.startsWith("enqueues"))
                await queue.enqueue(tx, "next", n, { idempotencyKey: `${n}`, delay: { days: 1 } });
            });
          } catch (error) {
            const { code, cause } = Object(error);
            if ((cause?.code ?? code) !== "40001") throw error;
            retries.set(n, tries);
            await sleep(Math.random() * 10 * 2 ** tries);
          }
        }
      },
      next() {},
    });
    const settings = { isolationLevel: "serializable", concurrency: 10 } as const;
    await using worker = createWorker({
      queue,
      db,
      handlers,
      instrumentation: spy.listener,
      ...settings,
    });
    await worker.start();
    for (let n = 0; n < JOBS; n += 1) await spy.next("job.done");
    expect(await rows("select from effects")).toHaveLength(JOBS);
    process.stdout.write(
      `${kind}: ${retries.size} of ${JOBS} conflicted, at most ${Math.max(0, ...retries.values())} times\n`,
    );
  },
);
