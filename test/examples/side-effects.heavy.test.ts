import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { expect, onTestFinished, test } from "vitest";
import { createEmptyDatabase } from "../support/database.js";
import { spawnWorkerProcess } from "../support/worker-process.js";

const SCRIPT = new URL("./side-effects-process.ts", import.meta.url);
const MIGRATIONS = fileURLToPath(new URL("../../examples/demo/drizzle", import.meta.url));

const PAGE = readFileSync(new URL("../../docs/reference/side-effects.md", import.meta.url), "utf8");

const SHARED_STATE = "globalThis";
/** The job with a bad step goes on after its error, so that a step is rejected. */
const AFTER_ENDED_RUN = "process.emit";

/** What each driver may keep after the worker has stopped, and what else may differ in a commit. */
const DOCUMENTED = [
  {
    driver: "pg",
    lasting: [
      SHARED_STATE,
      AFTER_ENDED_RUN,
      'pool.on("error")',
      'pool.on("acquire")',
      'client.on("error")',
      'client.on("end")',
      'client.connection.on("commandComplete")',
      'client.connection.on("errorMessage")',
      "client.connection.parse",
      "client.connection.bind",
    ],
    inCommit: ["tx.transaction", "tx.session.options", "tx.session.client"],
    byScheduler: ["pool.end"],
  },
  {
    driver: "postgres",
    lasting: [SHARED_STATE, AFTER_ENDED_RUN],
    inCommit: ["tx.transaction", "tx.session.options"],
    byScheduler: ["pool.end", "pool[Symbol.asyncDispose]"],
  },
];

/** Spells the paths as the page does, which has one row for all our keys on `globalThis`. */
function asOnPage(paths: unknown): string[] {
  const spelled = (paths as string[]).map((path) =>
    path
      .replace(/^globalThis\[drizzle-queue\..*\]$/, SHARED_STATE)
      .replace("nodejs.asyncDispose", "Symbol.asyncDispose"),
  );
  return [...new Set(spelled)].sort();
}

test.for(DOCUMENTED)(
  "the demo's jobs change only what the manual lists, on $driver",
  async ({ driver, lasting, inCommit, byScheduler }) => {
    for (const path of [...lasting, ...inCommit, ...byScheduler])
      expect(PAGE).toContain(`\`${path}\``);
    const database = await createEmptyDatabase();
    onTestFinished(() => database.drop());
    await migrate(drizzle(database.pool), { migrationsFolder: MIGRATIONS });
    await database.pool.query(`insert into airports values ('SFO', 'San Francisco International', 'San Francisco');
    insert into flights (origin, destination, departure, delay_minutes, distance_miles) values ('SFO', 'LAX', '2001-01-01', 5, 337)`);
    const child = spawnWorkerProcess(SCRIPT, {
      args: [driver],
      env: { DATABASE_URL: database.url },
    });
    const changes = await child.waitFor("changes");
    expect(changes["ends"]).toEqual({
      report: "done",
      publish: "done",
      badStep: "done",
      badQuery: "42P01",
      slowQuery: "57014",
      badTags: "No tags.",
      denied: "42501",
    });
    expect({
      byImport: changes["byImport"],
      during: asOnPage(changes["during"]),
      after: asOnPage(changes["after"]),
      byScheduler: asOnPage(changes["byScheduler"]),
    }).toEqual({
      byImport: [],
      during: [...lasting, ...inCommit].sort(),
      after: lasting.toSorted(),
      byScheduler: byScheduler.toSorted(),
    });
  },
);
