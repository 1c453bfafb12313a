import { queueExtrasSql } from "drizzle-queue/schema";
import { afterEach, beforeEach, expect, test } from "vitest";
import { createDatabase, type TestDatabase } from "../../support/database.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { runCommand } from "../command-line.js";

let database: TestDatabase;
beforeEach(async () => {
  database = await createDatabase();
});
afterEach(() => database.drop());

const sql = (text: string) => database.pool.query(text);
const applyExtras = async () => {
  for (const statement of queueExtrasSql().split("--> statement-breakpoint")) await sql(statement);
};

/** Runs `doctor`. `found` lists each finding as "<level> <check>". */
async function runDoctor(databaseUrl: string, ...args: string[]) {
  const { code, output, errors } = await runCommand(["doctor", "--json", ...args], { databaseUrl });
  expect(errors).toBe("");
  const { findings } = JSON.parse(output) as { findings: Record<string, string>[] };
  return {
    code,
    found: findings.map(({ level, check }) => `${level} ${check}`),
    text: findings.map(({ fact, remedy }) => `${fact}\n${remedy}`).join("\n"),
  };
}

test("reports no problems for a healthy installation", async () => {
  await applyExtras();
  const { code, output } = await runCommand(["doctor"], { databaseUrl: database.url });
  expect({ code, output }).toEqual({
    code: 0,
    output: expect.stringMatching(/\nNo problems found\.\n$/),
  });
});

test("doctor names a missing index", async () => {
  await applyExtras();
  await sql("drop index queue_jobs_in_line_idx");
  expect((await runDoctor(database.url)).text).toContain("is missing queue_jobs_in_line_idx.");
});

test("doctor gives a hint and exits with 0 if the recommended table storage settings are missing", async () => {
  expect(await runDoctor(database.url)).toMatchObject({
    code: 0,
    found: ["hint storage_settings"],
  });
});

test("doctor suggests a migration for the recommended storage settings only if the table has custom ones", async () => {
  expect((await runDoctor(database.url)).text).toContain("The first worker to start applies them");
  await sql("alter table queue_jobs set (fillfactor = 70)");
  expect((await runDoctor(database.url)).text).toContain(
    "\nAdd the output of this command to a migration",
  );
});

/** Inserts jobs that finished one second apart, cycling through the given outcomes. */
const insertFinished = (name: string, count: number, outcomes: readonly ("done" | "failed")[]) =>
  database.pool.query(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at, last_error)
     select 'default', $1, '{}', way, way, now() - ($2::int - n) * interval '1 second', case when way = 'failed' then 'Error: order ' || n || ' is gone' end
     from generate_series(1, $2::int) as n, lateral (select ($3::text[])[1 + n % cardinality($3::text[])] as way) as ended`,
    [name, count, outcomes],
  );

test("doctor warns about every job name with a high failure rate, not only the one that fails most", async () => {
  await applyExtras();
  await insertFinished("report", 300, ["failed"]);
  await insertFinished("letter", 2_000, ["failed", "done"]);
  await insertFinished("charge", 5, ["failed"]);
  await insertFinished("mail", 2_000, ["failed", "done", "done"]);
  const { code, found, text } = await runDoctor(database.url);
  expect({ code, found }).toEqual({
    code: 1,
    found: ["warning failures", "warning failures", "warning failures"],
  });
  expect(text).toMatch(
    /100 of the latest 100 jobs named "report" in queue "default"\. Most common error \(100 times\): Error: order 300 is gone/,
  );
  expect(text).toContain("drizzle-queue requeue --status failed --name charge --queue default");
  expect(text).toMatch(/of the latest (199|200) jobs named "letter"/);
});

test("doctor reports failed jobs only as a hint if deleting completed jobs makes the failure rate unknown", async () => {
  await applyExtras();
  await insertFinished("report", 1_000, [...Array<"done">(19).fill("done"), "failed"]);
  await sql("delete from queue_jobs where status = 'done'");
  expect(await runDoctor(database.url)).toMatchObject({ code: 0, found: ["hint failures"] });
});

test("reports missing, invalid and harmful indexes, disabled autovacuum, and jobs without a worker", async () => {
  await applyExtras();
  await sql(
    `insert into queue_jobs (queue, name, payload) values ('default', 'report', '{}'), ('default', 'report', '{}')`,
  );
  await sql("create index app_status on queue_jobs (id) where status = 'running'");
  await expect(
    sql("create unique index concurrently app_broken on queue_jobs (name)"),
  ).rejects.toThrow("could not create");
  await sql("drop index queue_jobs_name_key_unique");
  await sql("alter table queue_jobs set (autovacuum_enabled = false)");
  const { code, found, text } = await runDoctor(database.url);
  expect({ code, found }).toEqual({
    code: 1,
    found: [
      "error workers",
      "error indexes",
      "error indexes",
      "error autovacuum",
      "warning indexes",
    ],
  });
  expect(text).toContain("No workers are running. 2 jobs are waiting");
  expect(text).toContain("queue_jobs is missing queue_jobs_name_key_unique");
  expect(text).toContain("The index app_status uses status,");
  // The suggested SQL must run, and must fix everything except the missing worker.
  await sql(
    "create unique index queue_jobs_name_key_unique on queue_jobs (name, idempotency_key) where idempotency_key is not null",
  );
  await sql("update queue_jobs set name = 'letter' where id = (select min(id) from queue_jobs)");
  const remedies = text.match(/(reindex|drop|alter) .*;$/gm) ?? [];
  expect(remedies).toHaveLength(3);
  for (const remedy of remedies) await sql(remedy);
  expect((await runDoctor(database.url)).found).toEqual(["error workers"]);
});

test("reports that this version's migration has not been applied", async () => {
  await sql("alter table queue_steps drop column job_created_at");
  const { code, found, text } = await runDoctor(database.url);
  expect({ code, found }).toEqual({ code: 1, found: ["error tables"] });
  expect(text).toContain("queue_steps is out of date: it is missing job_created_at.");
  expect(text).toContain("run drizzle-kit generate and drizzle-kit migrate");
});

test("reports a failed job that blocks its ordering key, until the job is skipped", async () => {
  await applyExtras();
  await sql(`insert into queue_jobs (queue, name, payload, ordering_key, holds_key, status, outcome, finished_at)
    values ('default', 'book', '{}', 'ada', true, 'failed', 'failed', now())`);
  const { found, text } = await runDoctor(database.url);
  expect(found).toEqual(["warning held_keys"]);
  expect(text).toContain("drizzle-queue skip 1");
  expect(await runCommand(["skip", "1"], { databaseUrl: database.url })).toMatchObject({ code: 0 });
  expect((await runDoctor(database.url)).found).toEqual([]);
});

test("doctor reports an error if the jobs table lacks a column or is not in the schema given by --schema", async () => {
  await sql("alter table queue_jobs drop column expired_leases");
  const old = await runDoctor(database.url);
  expect(old).toMatchObject({ code: 1, found: ["error tables"] });
  expect(old.text).toContain("queue_jobs is out of date: it is missing expired_leases.");
  const wrongSchema = await runDoctor(database.url, "--schema", "elsewhere");
  expect(wrongSchema).toMatchObject({ code: 1, found: ["error tables"] });
  expect(wrongSchema.text).toContain("Pass --schema public --prefix queue_");
});

test.skipIf(!hasPgBouncer())(
  "doctor detects that the database URL points to a pooler in transaction mode",
  async () => {
    await applyExtras();
    const bouncer = await startPgBouncer(database.url, 5);
    try {
      expect(await runDoctor(bouncer.url)).toMatchObject({ code: 0, found: ["hint pooler"] });
    } finally {
      await bouncer.stop();
    }
  },
);
