import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { allTables } from "../../../src/db/grants/row-security.js";
import { tableNames } from "../../../src/db/table-names.js";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { createDatabaseOn, type TestDatabase } from "../../support/database.js";
import { type PostgresServer, startPostgresServer } from "../../support/postgres-server.js";
import { runCommand } from "../command-line.js";

// Roles are cluster-wide and these tests need fixed role names, so they use a dedicated server.
let server: PostgresServer;
let database: TestDatabase;
beforeAll(async () => {
  server = await startPostgresServer();
  const client = new pg.Client({ connectionString: server.url });
  await client.connect();
  await client.query(`create role anon; create role authenticated; create role readers;
    create role owner login password 'secret'; create role worker login password 'secret'`);
  await client.end();
}, 60_000);
afterAll(() => server.dispose());
beforeEach(async () => {
  database = await createDatabaseOn(server.url);
  await forEachTable((table) => `alter table ${table} owner to owner`);
});
afterEach(() => database.drop());

const sql = (text: string) => database.pool.query(text);
const forEachTable = (statement: (table: string) => string) =>
  sql(allTables(tableNames()).map(statement).join("; "));
const enableRowSecurity = () =>
  forEachTable((table) => `alter table ${table} enable row level security`);
const grantAsSupabase = () =>
  sql(`${enqueueFunctionSql(tableNames(), 1_000)}
    grant all on all tables in schema public to anon, authenticated;
    grant all on all sequences in schema public to anon, authenticated;
    grant all on all functions in schema public to anon, authenticated`);

function runAs(role: string, ...args: string[]) {
  const url = Object.assign(new URL(database.url), { username: role, password: "secret" });
  return runCommand(args, { databaseUrl: url.href });
}

/**
 * Runs `doctor` as the given role, and returns its findings on privileges and row-level security.
 */
async function runDoctor(role = "owner", ...args: string[]) {
  const { code, output, errors } = await runAs(role, "doctor", "--json", ...args);
  expect(errors).toBe("");
  const { findings } = JSON.parse(output) as { findings: Record<string, string>[] };
  const accessFindings = findings.filter(
    ({ check }) => check === "exposed" || check === "row_security",
  );
  return {
    code,
    found: accessFindings.map(({ level, check }) => `${level} ${check}`),
    fact: accessFindings[0]?.["fact"],
    remedy: accessFindings[0]?.["remedy"]?.split("run: ")[1] ?? "",
  };
}

const NO_FINDINGS = { code: 0, found: [] };
const asRole = (role: string, statement: string) => sql(`set local role ${role}; ${statement}`);

test("warns about Supabase's default grants, and suggests SQL that revokes anonymous access", async () => {
  await grantAsSupabase();
  await asRole("anon", "select payload from queue_jobs");
  const { remedy, ...result } = await runDoctor();
  expect(result).toEqual({
    code: 1,
    found: ["warning exposed"],
    fact: expect.stringMatching(/^anon, authenticated can access public\.queue_/),
  });
  await asRole("owner", remedy);
  expect(await runDoctor()).toMatchObject(NO_FINDINGS);
  for (const statement of [
    "select payload from queue_jobs",
    "insert into queue_controls values ('mails', now())",
    "select setval('queue_jobs_id_seq', 1)",
    "select queue_enqueue('report', '{}')",
  ])
    await expect(asRole("anon", statement), statement).rejects.toMatchObject({ code: "42501" });
});

test("doctor warns about tables with row-level security only if a policy gives unrestricted access", async () => {
  await grantAsSupabase();
  await enableRowSecurity();
  await sql(
    "create policy own on queue_jobs to authenticated using (payload ->> 'user' = current_user)",
  );
  expect(await runDoctor()).toMatchObject({
    code: 0,
    found: ["hint exposed"],
    remedy: expect.stringMatching(/^revoke all on sequence [^;]*;$/),
  });
  await sql("create policy open on queue_controls for insert with check (true)");
  expect(await runDoctor()).toMatchObject({
    code: 1,
    fact: expect.stringContaining("can access public.queue_controls."),
  });
});

test.each([
  ["PUBLIC", "grant select on queue_jobs to public"],
  ["a column", "grant select (payload) on queue_jobs to anon"],
  ["a sequence", "grant update on sequence queue_jobs_id_seq to anon"],
  ["another role", "grant select on queue_steps to readers; grant readers to anon"],
  ["a predefined role", "grant pg_read_all_data to authenticated"],
  ...["queue_enqueue", "queue_debounce"].map((name) => [
    `${name} with its owner's rights`,
    `${enqueueFunctionSql(tableNames(), 1_000)} alter function ${name} security definer`,
  ]),
])(
  "doctor detects that queue tables are exposed through %s, and suggests SQL that revokes the access",
  async (_, grant) => {
    await sql(grant);
    const { found, remedy } = await runDoctor();
    expect(found).toEqual(["warning exposed"]);
    await sql(remedy);
    expect(await runDoctor()).toMatchObject(NO_FINDINGS);
  },
);

test("for tables outside the public schema, doctor warns of exposure only if an untrusted role can read jobs", async () => {
  const checkQueueSchema = () => runDoctor("owner", "--schema", "queue");
  await sql("create schema queue authorization owner; grant select on queue_jobs to anon");
  await forEachTable((table) => `alter table ${table} set schema queue`);
  expect(await checkQueueSchema()).toMatchObject(NO_FINDINGS);
  await sql(
    "grant usage on schema queue to authenticated; grant insert on queue.queue_jobs to authenticated",
  );
  expect(await checkQueueSchema()).toMatchObject({ code: 0, found: ["hint exposed"] });
  await sql("grant select on queue.queue_jobs to authenticated");
  expect(await checkQueueSchema()).toMatchObject({ code: 1, found: ["warning exposed"] });
});

test.each([
  ["worker", "grant all on all tables in schema public to worker"],
  ["owner", "alter table queue_jobs force row level security"],
])(
  "reports that row-level security hides rows from the role %s, and suggests SQL that fixes it",
  async (role, setUp) => {
    await enableRowSecurity();
    await sql(setUp);
    const { remedy, ...result } = await runDoctor(role);
    expect(result).toMatchObject({ code: 1, found: ["error row_security"] });
    await asRole("owner", remedy);
    expect(await runDoctor(role)).toMatchObject(NO_FINDINGS);
  },
);

test("CLI commands fail with an explanation if row-level security hides jobs from their role", async () => {
  await enableRowSecurity();
  await sql("grant all on all tables in schema public to worker");
  expect(await runAs("worker", "requeue", "--status", "failed")).toMatchObject({
    output: "",
    errors: expect.stringContaining("Row-level security hides rows from the role worker"),
  });
  await sql("create policy reading on queue_jobs for select to worker using (true)");
  expect(await runAs("worker", "jobs")).toMatchObject({ code: 0, errors: "" });
});
