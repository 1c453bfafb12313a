/** The details of the rules of `listProblems`. `situations.ts` has what real runners leave behind. */
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { DEFAULT_RULES, findAlarms } from "../../../src/admin/alarms/find-alarms.js";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { roleGrantsSql } from "../../../src/db/grants/roles.js";
import { runDoctor } from "../../operator/diagnosis/doctor.js";
import { openFixture } from "../../support/fixture.js";
import { dropRoles, runStatements } from "../../support/roles.js";
import { EVERY_KIND_SQL } from "./every-kind.js";
import { admin, queue } from "./scene.js";

const fixture = await openFixture();
const { db } = fixture;
const role = `${fixture.name}_viewer`;
await fixture.pool.query(
  `create role ${role}; ${roleGrantsSql(queue.tables, "viewer", role)}; revoke all on queue_activity from ${role}`,
);
beforeEach(() => fixture.clear());
afterAll(async () => {
  await fixture.close();
  await dropRoles(role);
});

const listTexts = async () => (await admin.listProblems(db)).map(({ text }) => text);

/** Adds a "mail" job that has been due for three hours. */
async function addWaitingJob(queueName = "default"): Promise<number> {
  const [job] = await fixture.rows(
    `insert into queue_jobs (queue, name, payload, created_at, available_at)
     values ($1, 'mail', '{}', now() - interval '3 hours', now() - interval '3 hours') returning id`,
    [queueName],
  );
  return Number(job?.["id"]);
}

/** Records one attempt, by default a success of "mail" in the default queue. */
const addActivity = ({ queueName = "default", name = "mail", done = 1, minutesAgo = 1 }) =>
  fixture.rows(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     values (1, date_trunc('minute', now()) - $4 * interval '1 minute', $1, $2, $3::int, 0, 1 - $3::int, '{}', '{}')`,
    [queueName, name, done, minutesAgo],
  );

const NO_SUCCESS_OF_ITS_OWN = [{ queueName: "video" }, { name: "sync" }, { done: 0 }];

describe("a late job", () => {
  const NO_WORKER = "Check that a worker or drain is running";

  test.each(NO_SUCCESS_OF_ITS_OWN)(
    "may have no worker, despite an attempt with %j",
    async (attempt) => {
      await addWaitingJob();
      await addActivity(attempt);
      expect(await listTexts()).toEqual([
        expect.stringContaining(
          `A "mail" job in queue "default" has waited 3 h for a worker. ${NO_WORKER}`,
        ),
      ]);
    },
  );

  test("may have no worker, if the role cannot see whether others have finished", async () => {
    const pool = new pg.Pool({ connectionString: fixture.url, options: `-c role=${role}` });
    onTestFinished(() => pool.end());
    await addWaitingJob();
    const executor = drizzleExecutor(drizzle({ client: pool }));
    const { incidents } = await findAlarms(executor, queue.tables, DEFAULT_RULES, "operator");
    expect(incidents).toMatchObject([{ cause: "late", sinceDoneMs: undefined }]);
  });

  test("is not blamed on a job that has only just started", async () => {
    await addWaitingJob();
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, attempts, lease_version, locked_by, started_at, lease_until)
       values ('default', 'sync', '{}', 'running', 1, 1, 'w', now(), now() + interval '1 hour')`,
    );
    await addActivity({});
    expect(await listTexts()).toEqual([expect.stringContaining("add workers")]);
  });

  test("is not said to have a worker because one was running minutes ago", async () => {
    await addWaitingJob();
    await addActivity({ minutesAgo: 10 });
    const [text] = await listTexts();
    expect(text).toMatch(
      /last finished about (9|10) min ago\. Check that a worker or drain is still/,
    );
  });

  test("of a limited queue may be waiting for the limit", async () => {
    await addWaitingJob("files");
    await fixture.rows("insert into queue_limits (queue, max_running) values ('files', 1)");
    expect(await listTexts()).toEqual([
      expect.stringContaining("has waited 3 h for a worker or the queue's limit. If the limit"),
    ]);
  });

  test("is no problem while others finish, even if only the app knows its queue's limit", async () => {
    await addWaitingJob("files");
    await addActivity({ queueName: "files" });
    expect(await listTexts()).toEqual([]);
  });
});

test("an unfinished job that is neither running nor paused gets the command that explains it", async () => {
  const id = await addWaitingJob();
  const options = { lateAfter: { days: 1 }, finishWithinByQueue: { default: { hours: 1 } } };
  expect(await admin.listProblems(db, options)).toMatchObject([
    {
      text: `Job ${id} ("mail") in queue "default" is still unfinished after 3 h. Check what it waits for. For details: drizzle-queue job ${id}`,
    },
  ]);
});

describe("workers that have died in five different minutes", () => {
  const DYING = [expect.stringMatching(/^Workers keep dying while they run "mail"/)];

  /** Fails a job in each of five minutes. The first is `offset` minutes after the only activity. */
  const addCrashes = (offset: number) =>
    fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, outcome, attempts, expired_leases, finished_at, last_error, error_history)
       select 'default', 'mail', '{}', 'failed', 'failed', 1, 1, at, 'LEASE_EXPIRED: lost', jsonb_build_array(jsonb_build_object('at', at))
       from queue_activity, generate_series(0, 4) as nth, lateral (select begins_at + ($1 + nth) * interval '1 minute' as at) as crash`,
      [offset],
    );

  test.each([
    ["are a problem after the last success", 1, DYING],
    ["are no problem if a job of the name succeeded in the first of them", 0, []],
  ])("%s", async (_, offset, texts) => {
    await addActivity({ minutesAgo: 8 });
    await addCrashes(offset);
    expect(await listTexts()).toEqual(texts);
  });

  test.each(NO_SUCCESS_OF_ITS_OWN)("are a problem despite an attempt with %j", async (attempt) => {
    await addActivity(attempt);
    await addCrashes(-5);
    expect(await listTexts()).toEqual(DYING);
  });
});

test("doctor warns if every attempt of a name fails, although other problems are only hints", async () => {
  await runStatements(db, ...EVERY_KIND_SQL);
  const findings = await runDoctor(fixture);
  expect(findings.filter(({ fact }) => fact.includes("have all failed"))).toMatchObject([
    { level: "warning", check: "failures" },
  ]);
});
