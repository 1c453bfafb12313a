/** Runs the guide's script verbatim, on a clock that the handlers advance. */
import { once } from "node:events";
import { runInNewContext } from "node:vm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { SHUTDOWN_RESERVE_MS } from "../../src/drain/drain-run.js";
import { codeBlocks, readPage } from "../docs/pages.js";
import { openFixture } from "../support/fixture.js";
import { createSkippableClock, NEVER_MS, setTiming } from "../support/timing.js";

const script = codeBlocks(readPage("docs/guide/serverless.md")).find(({ code }) =>
  code.includes("console.log"),
);
const CALL_MINUTES = 10;

/** The payload is the job's time in minutes, and is negative if the job then throws. */
const job = defineJob({
  payload: z.number(),
  lease: { days: 1 },
  timeout: null,
  backoff: () => 86_400_000,
});
const queue = createQueue({ jobs: { job }, limits: { default: { running: 1 } } });

test.for([
  { does: "runs the short jobs that a call left", minutes: [4, 4, 0, 0, 0], calls: [2, 3] },
  { does: "goes on after a call that only had errors", minutes: [-4, -4, 0], calls: [0, 1] },
  { does: "gives up on a job that is always too long", minutes: [60], calls: [0] },
  { does: "goes on after a call that only finished steps", minutes: [4], steps: 3, calls: [0, 1] },
  { does: "stops at its total deadline", minutes: [4, 4, 4, 4, 4, 4, 4], calls: [2, 2, 2] },
])("the guide's run-once script $does", async ({ minutes, steps = 0, calls }) => {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  const jobs = minutes.map((payload) => ({ name: "job" as const, payload }));
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, jobs));
  setTiming({ drainGraceMs: 0, afterAbortMs: NEVER_MS, finalWriteMs: NEVER_MS });
  const clock = createSkippableClock(fixture.spy);
  const handlers = defineHandlers(queue, {
    async job({ payload, signal, step }) {
      for (let nth = 0; nth < steps; nth += 1)
        await step(`part ${nth}`, () => clock.skip(payload * 60_000));
      if (steps > 0) return;
      // Only up to the abort. Past the deadline, the last check for due work would race its timer.
      clock.skip(Math.min(Math.abs(payload) * 60_000, CALL_MINUTES * 60_000 - SHUTDOWN_RESERVE_MS));
      if (payload > CALL_MINUTES) await once(signal, "abort");
      signal.throwIfAborted();
      if (payload < 0) throw new Error("Not today.");
    },
  });
  const lines: string[] = [];
  await runInNewContext(`(async () => { ${script?.code} })()`, {
    createDrain,
    queue,
    handlers,
    db: drizzle(new pg.Pool({ connectionString: fixture.url })),
    Date: { now: () => performance.timeOrigin + performance.now() },
    console: { log: (line: string) => lines.push(line) },
  });
  expect(lines).toEqual(calls.map((done) => `${done} done, 0 failed`));
});
