/** A role may have only some columns or tables. The transactions show that no statement failed. */
import { afterAll, expect, test } from "vitest";
import { openFixture } from "../support/fixture.js";
import { dropRoles, runStatements, uniqueRole } from "../support/roles.js";
import { browse } from "./fixture.js";

const fixture = await openFixture();
const role = uniqueRole("narrow");
afterAll(async () => {
  await fixture.close();
  await dropRoles(role);
});
await fixture.rows(`
  create role ${role};
  insert into queue_jobs (id, queue, name, payload) overriding system value
  values (1, 'default', 'report', '{}');
  insert into queue_schedules (name, last_due_at, last_job_id) values ('nightly', now(), 1)`);

async function open(path: string, ...revocations: string[]) {
  const grant = `grant select on all tables in schema public to ${role}`;
  return fixture.db.transaction(async (db) => {
    await runStatements(db, grant, ...revocations, `set local role ${role}`);
    const page = await browse(fixture, { db }).get(path);
    await runStatements(db, "select 1");
    return page;
  });
}

test.for([
  ["last_error", "error_history"],
  ["idempotency_key", "ordering_key", "progress"],
])("a schedule links to its job for a role that is denied %s and others", async (denied) => {
  const [{ names } = {}] = await fixture.rows(
    "select string_agg(quote_ident(attname), ', ') as names from pg_attribute where attrelid = 'queue_jobs'::regclass and attnum > 0 and not attisdropped and attname <> all($1)",
    [denied],
  );
  const revoke = `revoke select on queue_jobs from ${role}`;
  const page = await open("/schedules", revoke, `grant select (${names}) on queue_jobs to ${role}`);
  expect(page).toMatchObject({ status: 200, text: expect.stringContaining("#1 Pause") });
});

test("an empty list of a queue needs no grant on the workers", async () => {
  const revoke = `revoke select on queue_workers from ${role}`;
  expect((await open("/jobs?status=failed&queue=other", revoke)).status).toBe(200);
});
