/** Runs one worker for each argument, which is its grace period in seconds. */
import { once } from "node:events";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker, defineHandlers, runUntilSignal } from "drizzle-queue/worker";
import { z } from "zod";
import { report } from "../support/report.js";

const db = drizzle(process.env["DATABASE_URL"] ?? "");
const payload = z.object({ waitsIn: z.string() });
const queue = createQueue({ jobs: { slow: defineJob({ payload, maxAttempts: 1 }) } });
const handlers = defineHandlers(queue, db, {
  async slow({ payload: { waitsIn }, job, commit, step, defer }) {
    // Ignores the abort signal. The test ends the wait with SIGUSR2.
    const wait = async (): Promise<void> => {
      const finished = once(process, "SIGUSR2");
      const timer = setInterval(() => {}, 60_000);
      report({ type: "running", attempt: job.attempt });
      await finished;
      clearInterval(timer);
    };
    defer(() => sleep(1).then(() => report({ type: "deferred" })));
    if (waitsIn === "commit") await commit(wait);
    else if (waitsIn === "step") await step("wait", wait);
    else if (waitsIn === "step.commit") await step.commit("wait", wait);
    else await wait();
  },
});

await Promise.all(
  process.argv.slice(2).map((seconds) => {
    const worker = createWorker({ queue, db, handlers, concurrency: 2, instrumentation: [] });
    return runUntilSignal(worker, { gracePeriod: { seconds: Number(seconds) } });
  }),
);
report({ type: "resolved" });
await db.$client.end();
