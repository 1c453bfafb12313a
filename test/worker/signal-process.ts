/** Runs one worker for each argument, which is its grace period in seconds. */
import { once } from "node:events";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker, defineHandlers, runUntilSignal } from "drizzle-queue/worker";
import { z } from "zod";
import { timing } from "../../src/base/time.js";
import { report } from "../support/report.js";

timing.releaseMs = Number(process.env["RELEASE_MS"] ?? 600_000);

const db = drizzle(process.env["DATABASE_URL"] ?? "");
const payload = z.object({ waitsIn: z.string() });
const queue = createQueue({ jobs: { slow: defineJob({ payload }) } });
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

const stopped = Promise.all(
  process.argv.slice(2).map((seconds) => {
    const worker = createWorker({ queue, db, handlers, concurrency: 2, instrumentation: [] });
    return runUntilSignal(worker, { gracePeriod: { seconds: Number(seconds) } });
  }),
);
// This timer starts after those of `runUntilSignal` and is no shorter, so it fires after them.
for (const signal of ["SIGINT", "SIGTERM"])
  process.once(signal, () => {
    setTimeout(() => setImmediate(report, { type: "accepts a second signal" }), 250).unref();
  });
// Simulates a handler that blocks the event loop while a copy of the first signal arrives.
if (process.env["DELAYS_DUPLICATE"])
  process.once("SIGINT", () =>
    setImmediate(() => {
      process.kill(process.pid, "SIGINT");
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 300);
    }),
  );
// The test causes an uncaught error with SIGHUP.
process.on("SIGHUP", () => {
  setImmediate(report, { type: "survived" });
  if (process.env["ERROR"] === "uncaughtException") throw new Error("oops");
  void Promise.reject(new Error("oops"));
});
if (process.env["LISTENS_FOR"]) process.on(process.env["LISTENS_FOR"], () => {});
await stopped;
report({ type: "resolved" });
await db.$client.end();
