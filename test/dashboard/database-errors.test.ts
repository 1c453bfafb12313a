import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue } from "drizzle-queue";
import pg from "pg";
import { expect, test } from "vitest";
import { createEmptyDatabase } from "../support/database.js";
import { createEventSpy } from "../support/events.js";
import type { Fixture } from "../support/fixture.js";
import { browse, queue } from "./fixture.js";

/** Opens a dashboard on a faulty database, with a spy on the queue's events. */
function browseOn(db: unknown) {
  const spy = createEventSpy();
  const observedQueue = createQueue({ jobs: queue.jobs, instrumentation: spy.listener });
  return { ...browse({ db } as Fixture, { queue: observedQueue }), spy };
}

test("shows an error page for an unreachable database, without its address or password", async () => {
  const pool = new pg.Pool({ connectionString: "postgres://operator:s3cret@127.0.0.1:1/none" });
  const { get, post, spy } = browseOn(drizzle(pool));
  const pages = [await get(), await post("", { action: "pause-queue", name: "mails" })];
  for (const { status, body, text } of pages) {
    expect(status).toBe(503);
    expect(text).toMatch(/^Database error The database could not be reached\./);
    expect(text).toContain("ECONNREFUSED");
    expect(body).not.toMatch(/s3cret|127\.0|operator/);
    // The word is also in the time zone's menu and script, which hold no SQL.
    expect(body.replaceAll(/<(script|select)\b.*?<\/\1>/gs, "")).not.toContain("select");
  }
  expect(spy.all("statement.errored")).toMatchObject([
    { statement: "dashboard", error: { code: "ECONNREFUSED" } },
    { statement: "dashboard", error: { code: "ECONNREFUSED" } },
  ]);
  await pool.end();
});

test("explains that the queue tables are missing", async () => {
  const database = await createEmptyDatabase();
  const { status, text } = await browseOn(drizzle(database.pool)).get();
  await database.drop();
  expect(status).toBe(503);
  expect(text).toMatch(/The queue tables are missing or outdated/);
});

test.each([
  ["57014", "timed out"],
  ["42501", "denied access to the role"],
  ["53300", "out of connections or memory"],
  ["XX000", "request failed"],
  [undefined, "request failed"],
])("describes SQLSTATE %s without showing the raw error message", async (code, meaning) => {
  const error = Object.assign(new Error("marker"), { code });
  const db = { execute: () => Promise.reject(error), selectDistinctOn: () => undefined };
  const { body, text } = await browseOn(db).get("/schedules");
  expect(text).toContain(meaning);
  expect(body.slice(body.indexOf("<body"))).not.toContain("marker");
});
