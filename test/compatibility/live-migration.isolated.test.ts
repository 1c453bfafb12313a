/** An app migrates while the previous release runs under its printed roles, and then deploys. */
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, expect, test } from "vitest";
import { createWaitingApp, passMinutes, WITHIN_AN_HOUR } from "../admin/alarms/waiting-app.js";
import { dropRoles, uniqueRole } from "../support/roles.js";
import { waitUntil } from "../support/wait-until.js";
import { createReleasedTables, upgradeTables } from "./released-tables.js";
import { currentRelease, importRelease, PREVIOUS_VERSION, printReleasedSql } from "./releases.js";

const previous = await importRelease(PREVIOUS_VERSION);
const database = await createReleasedTables(PREVIOUS_VERSION);
const owner = {
  rows: async <T extends pg.QueryResultRow>(text: string, values?: unknown[]) =>
    (await database.pool.query<T>(text, values)).rows,
};

async function connectAs(role: string) {
  const name = uniqueRole(role);
  const grants = printReleasedSql(PREVIOUS_VERSION, "--grants", role, "--to", name);
  await database.pool.query(`create role ${name} login password 'secret'; ${grants}`);
  const url = Object.assign(new URL(database.url), { username: name, password: "secret" });
  const pool = new pg.Pool({ connectionString: url.href });
  return { name, pool, db: drizzle(pool) };
}

const roles = {
  enqueue: await connectAs("enqueue"),
  app: await connectAs("app"),
  worker: await connectAs("worker"),
  viewer: await connectAs("viewer"),
  operator: await connectAs("operator"),
};
afterAll(async () => {
  await Promise.all(Object.values(roles).map(({ pool }) => pool.end()));
  await database.drop();
  await dropRoles(...Object.values(roles).map(({ name }) => name));
});

test(`a worker and an enqueuer of ${PREVIOUS_VERSION} run on through the migration`, async () => {
  const { queue, enqueue } = createWaitingApp(previous, roles.enqueue.db);
  const errors: unknown[] = [];
  const worker = previous.worker.createWorker({
    queue,
    db: roles.worker.db,
    only: ["report"],
    handlers: { report: ({ step }) => step("fetch", () => {}) },
    instrumentation: { event: (event) => void ("error" in event && errors.push(event)) },
  });
  const runJob = async (): Promise<void> => {
    const isDone = `select from queue_jobs where id = ${await enqueue()} and status = 'done'`;
    await waitUntil("the job is done", async () => (await owner.rows(isDone)).length > 0);
  };
  await worker.start();
  try {
    await runJob();
    await upgradeTables(database);
    await runJob();
  } finally {
    await worker.stop();
  }
  expect(errors).toEqual([]);
});

test(`the roles of ${PREVIOUS_VERSION} need no new grant after the migration`, async () => {
  await upgradeTables(database);
  const as = (role: keyof typeof roles) => createWaitingApp(currentRelease, roles[role].db);
  const id = await as("enqueue").enqueue();
  await as("worker").snooze(500);
  await passMinutes(owner, 70);
  await as("app").admin.runNow(roles.app.db, id);
  for (let calls = 0; calls < 2; calls += 1) await as("worker").cutOff();
  await passMinutes(owner, 20);
  for (const role of ["app", "viewer", "operator"] as const) {
    expect(await as(role).listTexts()).toEqual([expect.stringContaining("Drains keep running")]);
    expect(await as(role).listTexts(WITHIN_AN_HOUR)).toEqual([expect.stringContaining("90 min")]);
  }
  const { admin } = as("operator");
  await admin.cancel(roles.operator.db, id);
  await admin.requeue(roles.operator.db, id);
  expect(await as("viewer").listTexts(WITHIN_AN_HOUR)).toEqual([]);
});
