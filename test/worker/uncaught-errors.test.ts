import { fileURLToPath } from "node:url";
import { afterAll, afterEach, expect, test } from "vitest";
import { openFixture } from "../support/fixture.js";
import { spawnWorkerProcess } from "../support/worker-process.js";

const SCRIPT = fileURLToPath(new URL("./signal-process.ts", import.meta.url));
const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test.each([
  ["unhandledRejection", "", 1],
  ["uncaughtException", "", 1],
  ["unhandledRejection", "unhandledRejection", 0],
  ["uncaughtException", "uncaughtException", 0],
])(
  "after an %s in an app that listens for %j, running jobs finish and the exit code is %i",
  async (ERROR, LISTENS_FOR, code) => {
    await fixture.rows(`insert into queue_jobs (queue, name, payload, max_attempts)
    values ('default', 'slow', '{"waitsIn": "commit"}', 1)`);
    const env = { DATABASE_URL: fixture.url, ERROR, LISTENS_FOR };
    const child = spawnWorkerProcess(SCRIPT, { args: ["600", "600"], env });
    await child.waitFor("running");
    for (const _ of ["the first error", "another during the stop"]) {
      child.kill("SIGHUP");
      await child.waitFor("survived");
    }
    if (LISTENS_FOR) child.kill("SIGTERM");
    child.kill("SIGUSR2");
    expect(await child.exit).toEqual({ code, signal: null });
    expect(await fixture.rows("select status from queue_jobs")).toEqual([{ status: "done" }]);
    expect(child.stderr().match(/: Error: oops/g) ?? []).toHaveLength(LISTENS_FOR ? 0 : 2);
  },
);
