import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { expect, test } from "vitest";
import { createDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { queue } from "./processes/suspended-jobs.js";

test("aborts a handler immediately on resume if its job was reclaimed while the machine was suspended", {
  timeout: 60_000,
}, async () => {
  const database = await createDatabase();
  const script = new URL("./processes/suspended-worker-process.ts", import.meta.url);
  const env = { DATABASE_URL: database.url };
  const suspended = spawnWorkerProcess(script, { env });
  await suspended.waitFor("started");
  await queue.enqueueNow(drizzle(database.pool), "long", {});
  await suspended.waitFor("job.started");
  suspended.kill("SIGSTOP");
  // Wait long enough to count as a suspend, then expire the lease as if more time had passed.
  await sleep(1_500);
  await database.pool.query("update queue_jobs set lease_until = now()");
  const other = spawnWorkerProcess(script, { env });
  await other.waitFor("job.started");
  await waitUntil("the other worker has reclaimed the job", async () => {
    const { rows } = await database.pool.query("select from queue_jobs where lease_version = 2");
    return rows.length === 1;
  });

  suspended.kill("SIGCONT");
  expect(await suspended.waitFor("aborted")).toMatchObject({ code: "LEASE_LOST" });
  for (const worker of [suspended, other]) {
    worker.kill("SIGKILL");
    await worker.exit;
  }
  await database.drop();
});
