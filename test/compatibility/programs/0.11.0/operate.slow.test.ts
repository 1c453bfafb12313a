// The sentences of problems and findings may change, so these programs do not read them.
import { createAdmin, type Problem, type ProblemOptions } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, beforeEach, expect, onTestFinished, test } from "vitest";
import { runCommand } from "../../../cli/command-line.js";
import { openFixture } from "../../../support/fixture.js";
import { idle, queue } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const admin = createAdmin({ queue });
const text: string = expect.any(String);

const listProblems = (options: ProblemOptions): Promise<readonly Problem[]> =>
  admin.listProblems(db, options);

async function runDoctor(databaseUrl: string): Promise<object> {
  const { code, output } = await runCommand(["doctor", "--json"], { databaseUrl });
  return { code, ...JSON.parse(output) };
}

const warningOf = (check: string): object => ({
  code: 1,
  findings: expect.arrayContaining([expect.objectContaining({ level: "warning", check })]),
});

test("a job is late after `lateAfter`, or after its queue's own time", async () => {
  await queue.enqueueNow(db, "import", "a");
  expect(await admin.listProblems(db)).toEqual([]);
  await fixture.rows(
    "update queue_jobs set created_at = now() - interval '1 hour', available_at = now() - interval '1 hour'",
  );
  expect(await listProblems({})).toMatchObject([
    { kind: "late", queue: "imports", jobName: "import", text },
  ] satisfies Problem[]);
  expect(await listProblems({ lateAfter: { hours: 2 } })).toEqual([]);
  expect(await listProblems({ lateAfterByQueue: { imports: { hours: 2 } } })).toEqual([]);
});

test("a pause is a problem after `pausedAfter`", async () => {
  await admin.pauseQueue(db, "imports");
  await fixture.rows("update queue_controls set paused_at = now() - interval '1 hour'");
  expect(await listProblems({})).toEqual([]);
  expect(await listProblems({ pausedAfter: { minutes: 30 } })).toMatchObject([
    { kind: "paused", queue: "imports", text },
  ] satisfies Problem[]);
});

test("a failed job that blocks its ordering key is a problem", async () => {
  await queue.enqueueNow(db, "ship", "a");
  const handlers = { ...idle, ship: () => Promise.reject(new Error("No stock.")) };
  await drainJobs({ queue, db, handlers });
  expect(await listProblems({})).toMatchObject([
    { kind: "blocked", queue: "orders", jobName: "ship", text },
  ] satisfies Problem[]);
});

test("a schedule that nothing runs is a problem", async () => {
  await fixture.rows(
    `insert into queue_schedules (name, last_due_at, next_due_at)
     values ('nightly', now() - interval '25 hours', now() - interval '1 hour')`,
  );
  expect(await listProblems({})).toMatchObject([
    { kind: "schedule", schedule: "nightly", text },
  ] satisfies Problem[]);
});

test("listProblems and doctor report a job name whose every attempt fails", async () => {
  await fixture.rows(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     select 1, date_trunc('minute', now()) - age * interval '1 minute', 'imports', 'import', 0, 0, 10, '{}', '{}'
     from generate_series(2, 9) as age`,
  );
  expect(await listProblems({})).toMatchObject([
    { kind: "failing", queue: "imports", jobName: "import", text },
  ] satisfies Problem[]);
  expect(await runDoctor(fixture.url)).toMatchObject(warningOf("failures"));
});

test("listProblems rejects after `timeout` while a table is locked", async () => {
  await db.transaction(async (tx) => {
    await tx.execute("lock table queue_jobs");
    await expect(admin.listProblems(db, { timeout: { seconds: 0.2 } })).rejects.toThrow(Error);
  });
  expect(await listProblems({ timeout: { seconds: 20 } })).toEqual([]);
});

test("a blocked key says when its first job lost its worker", async () => {
  const { id } = await queue.enqueueNow(db, "ship", "a");
  await queue.enqueueNow(db, "ship", "a");
  const lostAt = new Date(Date.now() - 600_000);
  await fixture.rows(
    "update queue_jobs set created_at = now() - interval '1 hour', available_at = now() - interval '1 hour'",
  );
  await fixture.rows(
    `update queue_jobs set status = 'running', attempts = 1, lease_version = 1, locked_by = 'gone',
       started_at = available_at, lease_until = $2 where id = $1`,
    [id, lostAt],
  );
  const keys = await admin.listBlockedKeys(db);
  expect(keys.map(({ head }) => [head.id, head.lostAt])).toEqual([[id, lostAt]]);
});

test("doctor warns of a database outside UTF-8", async () => {
  const name = `${fixture.name}_latin`;
  await fixture.rows(`create database ${name} template template0 encoding 'LATIN1' locale 'C'`);
  onTestFinished(async () => {
    await fixture.rows(`drop database ${name} with (force)`);
  });
  const report = await runDoctor(fixture.url.replace(fixture.name, name));
  expect(report).toMatchObject(warningOf("encoding"));
});
