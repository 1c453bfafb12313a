import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";

const payload = z.object({ waitsIn: z.string() });
const queue = createQueue({ jobs: { slow: defineJob({ payload, maxAttempts: 1 }) } });
const fixture = await openFixture();
afterAll(() => fixture.close());

test("on the first signal, runUntilSignal says what it waits for, and lets the jobs finish", async () => {
  const waits = ["handler", "commit"];
  for (const waitsIn of waits) await queue.enqueueNow(fixture.db, "slow", { waitsIn });
  const child = spawnWorkerProcess(new URL("./signal-process.ts", import.meta.url), {
    args: ["600"],
    env: { DATABASE_URL: fixture.url },
  });
  for (const _ of waits) await child.waitFor("running");
  child.kill("SIGTERM");
  await waitUntil("the worker is stopping", () => child.stderr().includes("Stopping"));
  child.kill("SIGUSR2");
  expect(await child.exit).toEqual({ code: 0, signal: null });
  expect(child.stderr()).toBe(
    "Stopping the worker. Waiting up to 600 s for 2 running jobs. Press Ctrl-C again to release them and exit.\n",
  );
  expect(await fixture.rows("select status from queue_jobs")).toEqual([
    { status: "done" },
    { status: "done" },
  ]);
});
