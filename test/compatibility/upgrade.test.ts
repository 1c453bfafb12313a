import * as entry from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { expect, test } from "vitest";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { createReleasedTables, upgradeTables } from "./released-tables.js";
import { createUpgradeApp } from "./upgrade-app.js";
import { PREVIOUS_VERSION } from "./versions.js";

const queue = createUpgradeApp(entry);

test(`after the migration, the keys of ${PREVIOUS_VERSION} still deduplicate and its jobs finish`, async () => {
  await using database = await createReleasedTables(PREVIOUS_VERSION);
  const { db, pool } = database;
  // The old release gets its own process, because releases share state through `globalThis`.
  const old = spawnWorkerProcess(new URL("./upgrade-process.ts", import.meta.url), {
    env: { DATABASE_URL: database.url },
  });
  expect(await old.exit, old.stderr()).toEqual({ code: 0, signal: null });
  await upgradeTables(database);

  expect(await queue.enqueueNow(db, "charge", "a")).toMatchObject({ created: false });
  await db.transaction((tx) => queue.send(tx, "approved", "a", "approved"));
  await drainJobs({
    queue,
    db,
    handlers: {
      charge: () => "new",
      sync: () => "new",
      async order({ step }) {
        return `${await step("reserve", () => "new")} ${await step.waitFor("approved", "a")}`;
      },
    },
  });
  const { rows } = await pool.query("select name, status, result from queue_jobs order by id");
  expect(rows).toEqual([
    { name: "charge", status: "done", result: "old" },
    { name: "order", status: "done", result: "old approved" },
    { name: "sync", status: "done", result: "new" },
  ]);
});
