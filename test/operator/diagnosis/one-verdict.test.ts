/** The health route, the overview and `doctor` agree, and show each incident once. */
import { drizzle } from "drizzle-orm/node-postgres";
import type { ProblemOptions } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import pg from "pg";
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { roleGrantsSql } from "../../../src/db/grants/roles.js";
import { pruneLimits } from "../../../src/features/limits/per-key/starts-sql.js";
import { runDoctorChecks } from "../../../src/operator/doctor/run-checks.js";
import { EVERY_KIND, EVERY_KIND_SQL } from "../../admin/alarms/every-kind.js";
import { admin, createScene, queue } from "../../admin/alarms/scene.js";
import { runInProcess } from "../../cli/in-process.js";
import { browse } from "../../dashboard/fixture.js";
import { readPage } from "../../docs/pages.js";
import { openFixture } from "../../support/fixture.js";
import { dropRoles, runStatements } from "../../support/roles.js";
import { readIncidents } from "./overview.js";

const fixture = await openFixture();
const { db } = fixture;
const { tables } = queue;
const role = `${fixture.name}_verdict`;
await fixture.pool.query(`create role ${role}`);
beforeEach(() => fixture.clear());
afterAll(async () => {
  await fixture.close();
  await dropRoles(role);
});

const runDoctor = () => db.transaction((tx) => runDoctorChecks(tx, { tables, isPooled: false }));
const CHECKS_OF_WORK =
  /^(workers|lost_jobs|failures|problems|held_keys|backlog|paused_queues|holds|schedules)$/;
const listPrinted = async () =>
  (await runDoctor()).findings.filter(({ check }) => CHECKS_OF_WORK.test(check));
const listAlarms = async (options?: ProblemOptions) =>
  (await readIncidents(db, options)).filter(({ isProblem }) => isProblem).map(({ fact }) => fact);

const WORKER = `insert into queue_workers (id, queues, names, poll_interval_ms) values ('w', '{default}', '{mail,book}', 1000)`;
const waitingFor = (minutes: number) =>
  `insert into queue_jobs (queue, name, payload, created_at, available_at)
   values ('default', 'mail', '{}', now() - interval '${minutes} minutes', now() - interval '${minutes} minutes')`;
const throttle = (key: string, endsInMinutes: number) =>
  `insert into queue_limits (queue, of_queue, limit_key, held_until)
   values (gen_random_uuid(), 'default', '${key}', now() + interval '${endsInMinutes} minutes')`;
const STUCK_USER_SCHEDULE = async () => {
  const options = { key: "a", cron: "0 * * * *" };
  await db.transaction((tx) =>
    queue.schedule(tx, "mail", { does: "succeed", secret: "" }, options),
  );
  await createScene(fixture, "worker").pass(180);
};

describe("the overview", () => {
  test("has one alarm for each problem of the route", async () => {
    await STUCK_USER_SCHEDULE();
    await runStatements(db, ...EVERY_KIND_SQL);
    const alarms = await listAlarms();
    expect(alarms).toHaveLength(EVERY_KIND.length + 1);
    expect(await readIncidents(db)).toHaveLength(alarms.length);
    expect(alarms).toContainEqual(expect.stringContaining("have all failed"));
    expect(alarms).toContainEqual(expect.stringContaining("A user schedule"));
  });

  test("has only a note while the route is quiet, and lists alarms first unless no worker runs", async () => {
    await runStatements(db, waitingFor(3));
    const note = { isProblem: false, fact: expect.stringContaining("No workers are running") };
    expect(await readIncidents(db)).toMatchObject([note]);
    await fixture.rows("insert into queue_controls values ('video', now() - interval '1 day')");
    expect(await readIncidents(db)).toMatchObject([note, { isProblem: true }]);
    await runStatements(db, WORKER, waitingFor(12));
    expect(await readIncidents(db)).toMatchObject([{ isProblem: true }, { isProblem: false }]);
  });

  test("judges by the route's options", async () => {
    await runStatements(db, WORKER, waitingFor(30));
    expect(await listAlarms()).toEqual([expect.stringContaining("is behind")]);
    expect(await listAlarms({ lateAfter: { hours: 1 } })).toEqual([]);
    await fixture.rows("insert into queue_controls values ('video', now() - interval '2 hours')");
    const getText = async (problems: ProblemOptions) =>
      (await browse(fixture, { problems }).get()).text;
    expect(await getText({ pausedAfter: { hours: 1 } })).toContain("was paused 2 h ago");
    expect(await getText({ timeout: { seconds: 20 } })).not.toContain("was paused");
  });

  test.each([
    [{ lateAfter: 5 }, "createDashboard(): problems: lateAfter"],
    [{ lateAfterByQueue: { llm: "1h" } }, "createDashboard(): problems: lateAfterByQueue.llm"],
    [{ late: { hours: 1 } }, 'createDashboard(): problems: unknown option "late"'],
    [null, "createDashboard(): problems"],
  ])("rejects the options %j when it is created", (problems, message) => {
    const options = { queue, db, basePath: "/", authorize: () => true };
    expect(() => createDashboard({ ...options, problems: problems as never })).toThrow(message);
  });

  test.each([
    ["queue_activity", `revoke all on queue_activity from ${role}`],
    ["queue_user_schedules", `revoke all on queue_user_schedules from ${role}`],
    ["queue_jobs", "alter table queue_jobs enable row level security"],
    [
      "queue_jobs",
      `alter table queue_jobs enable row level security; create policy own on queue_jobs to ${role} using (id > 5)`,
    ],
    [undefined, "select"],
  ])("notes that its role cannot read %s", async (table, change) => {
    await fixture.pool.query(`${roleGrantsSql(tables, "viewer", role)}; ${change}`);
    const pool = new pg.Pool({ connectionString: fixture.url, options: `-c role=${role}`, max: 1 });
    onTestFinished(async () => {
      await pool.end();
      await fixture.rows(
        "alter table queue_jobs disable row level security; drop policy if exists own on queue_jobs",
      );
    });
    const restricted = drizzle({ client: pool });
    const note = {
      isProblem: false,
      fact: expect.stringMatching(`cannot read all of \\S+${table}"\\.$`),
    };
    expect(await restricted.transaction((tx) => readIncidents(tx))).toMatchObject(
      table ? [note] : [],
    );
    const { status, text } = await browse(fixture, { db: restricted }).get();
    expect([status, text.includes("Problems may be missing")]).toEqual([200, table !== undefined]);
    expect(text.includes("No jobs ran")).toBe(table !== "queue_activity");
    const asRole = `${fixture.url}?options=${encodeURIComponent(`-c role=${role}`)}`;
    const { output, errors } = await runInProcess(["status"], asRole);
    // Every command refuses a role that sees no jobs at all.
    const warning = change.endsWith("security") ? /security hides rows/ : /Problems may be missing/;
    expect(warning.test(output + errors)).toBe(table !== undefined);
  });
});

describe("doctor", () => {
  test("reports each incident once, with a remedy of its own", async () => {
    await STUCK_USER_SCHEDULE();
    await runStatements(
      db,
      ...EVERY_KIND_SQL,
      `insert into queue_jobs (queue, name, payload, status, outcome, attempts, finished_at)
       select 'default', 'sync', '{}', 'failed', 'failed', 1, now() from generate_series(1, 5)`,
    );
    const printed = await listPrinted();
    expect(printed).toHaveLength(EVERY_KIND.length + 1);
    const { findings } = await runDoctor();
    expect(new Set(printed.map(({ remedy }) => remedy)).size).toBe(printed.length);
    for (const each of findings)
      expect(Object.keys(each).sort()).toEqual(["check", "fact", "level", "remedy"]);
  });

  test("warns of a name that only fails, even if its rate of failures is unknown", async () => {
    await runStatements(
      db,
      `insert into queue_jobs (queue, name, payload, status, outcome, attempts, finished_at)
       select 'default', 'sync', '{}', 'failed', 'failed', 1, now() from generate_series(1, 100)`,
      "delete from queue_jobs where id % 20 <> 0",
    );
    expect(await listPrinted()).toMatchObject([{ check: "failures", level: "hint" }]);
    await runStatements(db, ...EVERY_KIND_SQL.slice(-1));
    expect(await listPrinted()).toMatchObject([{ check: "failures", level: "warning" }]);
  });

  test("keeps the warning of a rate of failures if an alarm for crashes replaces it", async () => {
    await runStatements(
      db,
      WORKER,
      `insert into queue_jobs (queue, name, payload, status, attempts, lease_version, locked_by, started_at, lease_until, expired_leases, last_error, error_history)
       select 'default', 'mail', '{}', 'running', 6, 6, 'w', now(), now() + interval '1 hour', 5, 'LEASE_EXPIRED: lost',
         jsonb_agg(jsonb_build_object('at', now())) from generate_series(1, 5)`,
    );
    const fact = expect.stringContaining("Workers keep dying");
    expect(await listPrinted()).toMatchObject([{ check: "problems", level: "hint", fact }]);
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, outcome, attempts, finished_at)
       select 'default', 'mail', '{}', 'failed', 'failed', 1, now() from generate_series(1, 5)`,
    );
    expect(await listPrinted()).toMatchObject([{ check: "failures", level: "warning", fact }]);
  });

  test("gives the route's remedy if that knows why a queue is behind", async () => {
    await runStatements(
      db,
      WORKER,
      waitingFor(30),
      `insert into queue_jobs (queue, name, payload, status, attempts, lease_version, locked_by, started_at, lease_until)
       values ('default', 'mail', '{}', 'running', 1, 1, 'w', now() - interval '1 hour', now() + interval '1 hour')`,
    );
    const remedy = expect.stringContaining("its slots may be stuck");
    expect(await listPrinted()).toMatchObject([{ check: "backlog", remedy }]);
    expect(await readIncidents(db)).toMatchObject([{ isProblem: true, remedy }]);
  });

  test("still reports lost jobs if another job hangs in their queue", async () => {
    await runStatements(
      db,
      WORKER,
      `insert into queue_jobs (queue, name, payload, status, attempts, lease_version, locked_by, available_at, started_at, lease_until)
       select 'default', 'mail', '{}', 'running', 1, 1, 'w', now() + lease, now() - interval '45 minutes', now() + lease
       from unnest(array['-40 minutes', '-40 minutes', '1 hour']::interval[]) as lease`,
    );
    expect(await listPrinted()).toContainEqual(
      expect.objectContaining({
        check: "lost_jobs",
        fact: expect.stringContaining("lost their worker"),
      }),
    );
  });
});

describe("a throttle", () => {
  test("of a queue is not mistaken for too few workers", async () => {
    await runStatements(db, WORKER, waitingFor(12), throttle("", 60));
    expect(await listPrinted()).toMatchObject([{ check: "holds" }]);
    const incidents = await readIncidents(db);
    expect(incidents).toMatchObject([
      { isProblem: false, fact: expect.stringContaining("is throttled") },
    ]);
    expect(incidents[0]?.remedy).not.toContain("add workers");
  });

  test("of a limit key without due jobs is not blamed", async () => {
    await runStatements(db, WORKER, waitingFor(12), throttle("acme", 60));
    const incidents = await readIncidents(db);
    expect(incidents).toMatchObject([{ remedy: expect.stringMatching(/add workers/) }]);
    expect(JSON.stringify(incidents)).not.toContain("acme");
  });

  test.each([
    [2, [], 1],
    [16, [expect.stringContaining("add workers")], 0],
  ])("that ended %i minutes ago is judged the same after pruning", async (minutes, texts, rows) => {
    await runStatements(
      db,
      waitingFor(120),
      throttle("", -minutes),
      throttle("", -minutes - 1),
      throttle("acme", -1),
      `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
       values (1, date_trunc('minute', now()) - interval '1 minute', 'default', 'mail', 9, 0, 0, '{}', '{}')`,
    );
    await pruneLimits(drizzleExecutor(db), tables, () => false);
    expect((await admin.listProblems(db)).map(({ text }) => text)).toEqual(texts);
    expect(await fixture.rows("select from queue_limits")).toHaveLength(rows);
  });
});

test("a name that only fails points to the guide's filter", async () => {
  await runStatements(db, ...EVERY_KIND_SQL);
  const { text } = (await admin.listProblems(db)).find(({ kind }) => kind === "failing") ?? {};
  expect(text).toContain("docs/guide/monitoring.md#ignore-a-job-that-is-meant-to-fail");
  expect(readPage("docs/guide/monitoring.md").text).toContain(
    "### Ignore a job that is meant to fail",
  );
});
