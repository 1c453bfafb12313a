import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue } from "drizzle-queue";
import { createAdmin, type ProblemOptions } from "drizzle-queue/admin";
import pg from "pg";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { roleGrantsSql } from "../../../src/db/grants/roles.js";
import { runDoctor } from "../../operator/diagnosis/doctor.js";
import { openFixture } from "../../support/fixture.js";
import { dropRoles, runStatements } from "../../support/roles.js";
import { EVERY_KIND, EVERY_KIND_SQL } from "./every-kind.js";
import { admin, createScene, queue, SECRET } from "./scene.js";

const fixture = await openFixture();
const { db } = fixture;
const ROLES = ["app", "viewer", "worker", "enqueue"] as const;
const nameOf = (role: (typeof ROLES)[number]): string => `${fixture.name}_${role}`;

beforeAll(async () => {
  for (const role of ROLES)
    await fixture.pool.query(
      `create role ${nameOf(role)}; ${roleGrantsSql(queue.tables, role, nameOf(role))}`,
    );
});
beforeEach(async () => {
  await fixture.clear();
  await runStatements(db, ...EVERY_KIND_SQL);
});
afterAll(async () => {
  await fixture.close();
  await dropRoles(...ROLES.map(nameOf));
});

function connectAs(role: (typeof ROLES)[number]) {
  const pool = new pg.Pool({ connectionString: fixture.url, options: `-c role=${nameOf(role)}` });
  onTestFinished(() => pool.end());
  return drizzle({ client: pool });
}

const listKinds = async (options: ProblemOptions) =>
  (await admin.listProblems(db, options)).map(({ kind }) => kind);

describe("roles", () => {
  test.each(["app", "viewer"] as const)("%s sees every kind of problem", async (role) => {
    expect(await admin.listProblems(connectAs(role))).toMatchObject(EVERY_KIND);
  });

  test("only a role that may read messages sees an undelivered one", async () => {
    await fixture.clear();
    const scene = createScene(fixture, "worker");
    await scene.enqueue("mail", "wait");
    await scene.run();
    await db.transaction((tx) => queue.send(tx, "approved", SECRET, "yes"));
    await scene.pass(20);

    expect(await admin.listProblems(connectAs("worker"))).toMatchObject([{ kind: "late" }]);
    expect(await admin.listProblems(connectAs("app"))).toEqual([]);
    expect(await admin.listProblems(connectAs("viewer"))).toEqual([]);
  });

  test("the role that a pool's connect hook sets applies", async () => {
    const connectWithHook = (role: (typeof ROLES)[number]) => {
      const pool = new pg.Pool({ connectionString: fixture.url });
      pool.on("connect", (client) => void client.query(`set role ${nameOf(role)}`));
      onTestFinished(() => pool.end());
      return drizzle({ client: pool });
    };
    expect(await admin.listProblems(connectWithHook("viewer"))).toMatchObject(EVERY_KIND);
    await expect(admin.listProblems(connectWithHook("enqueue"))).rejects.toThrow(
      /permission denied/,
    );
  });

  test.each(["jobs", "limits", "controls", "schedules", "user_schedules", "activity"])(
    "rejects without the grant on queue_%s, although nothing is wrong",
    async (table) => {
      await fixture.clear();
      await fixture.rows(`revoke all on queue_${table} from ${nameOf("viewer")}`);
      onTestFinished(
        async () =>
          void (await fixture.pool.query(roleGrantsSql(queue.tables, "viewer", nameOf("viewer")))),
      );
      await expect(admin.listProblems(connectAs("viewer"))).rejects.toThrow(
        `permission denied for table queue_${table}`,
      );
    },
  );
});

test("a role whose column grants hide payloads and errors still sees the other problems", async () => {
  const [{ columns } = {}] = await fixture.rows(
    `select string_agg(column_name, ', ') as columns from information_schema.columns
     where table_name = 'queue_jobs' and column_name not in ('payload', 'result', 'error_history')`,
  );
  await fixture.pool.query(
    `revoke all on queue_jobs from ${nameOf("viewer")}; grant select (${columns}) on queue_jobs to ${nameOf("viewer")}`,
  );
  onTestFinished(
    async () =>
      void (await fixture.pool.query(roleGrantsSql(queue.tables, "viewer", nameOf("viewer")))),
  );
  expect(await admin.listProblems(connectAs("viewer"))).toMatchObject(EVERY_KIND);
});

test("sends as many statements for 30 late queues as for one", async () => {
  const countStatements = async () => {
    let count = 0;
    const logged = drizzle({ client: fixture.pool, logger: { logQuery: () => void count++ } });
    const problems = await logged.transaction((tx) => admin.listProblems(tx));
    return { count, late: problems.filter(({ kind }) => kind === "late").length };
  };
  const { count } = await countStatements();
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, created_at, available_at)
     select 'q' || n, 'mail', '{}', now() - interval '1 hour', now() - interval '1 hour' from generate_series(1, 29) as n`,
  );
  expect(count).toBeGreaterThan(4);
  expect(await countStatements()).toEqual({ count, late: 30 });
});

test("rejects if row-level security hides all jobs from the role", async () => {
  await fixture.rows("alter table queue_jobs enable row level security");
  onTestFinished(
    async () => void (await fixture.rows("alter table queue_jobs disable row level security")),
  );
  await expect(admin.listProblems(connectAs("viewer"))).rejects.toMatchObject({
    code: "TABLES_HIDDEN",
  });
});

test("doctor prints the problems that a role without two of the grants can see", async () => {
  await fixture.rows(`revoke all on queue_activity, queue_user_schedules from ${nameOf("viewer")}`);
  onTestFinished(
    async () =>
      void (await fixture.pool.query(roleGrantsSql(queue.tables, "viewer", nameOf("viewer")))),
  );
  const findings = await runDoctor({ ...fixture, db: connectAs("viewer") });
  const checks = findings.map(({ check }) => check);
  // Only the failing job is missing, because the statistics show it.
  expect(checks).toEqual(expect.arrayContaining(["workers", "held_keys", "schedules", "problems"]));
  expect(checks).not.toContain("failures");
});

test("rejects if a table is missing", async () => {
  await fixture.rows("alter table queue_activity rename to moved");
  onTestFinished(
    async () => void (await fixture.rows("alter table moved rename to queue_activity")),
  );
  await expect(admin.listProblems(db)).rejects.toThrow(/queue_activity" does not exist/);
});

test("in a transaction, it sees that transaction's changes and leaves it open", async () => {
  await db.transaction(async (tx) => {
    await tx.execute(sql`delete from queue_jobs where name = 'mail'`);
    expect(await admin.listProblems(tx)).toMatchObject(EVERY_KIND.slice(1));
    expect(await admin.listProblems(db)).toMatchObject(EVERY_KIND);
  });
  expect(await admin.listProblems(db)).toMatchObject(EVERY_KIND.slice(1));
});

test("works on a single pg Client", async () => {
  const client = new pg.Client(fixture.url);
  await client.connect();
  onTestFinished(() => client.end());
  expect(await admin.listProblems(drizzle({ client }))).toMatchObject(EVERY_KIND);
});

test("needs no job definitions", async () => {
  const bare = createAdmin({ queue: createQueue({ jobs: {} }) });
  expect(await bare.listProblems(db)).toMatchObject(EVERY_KIND);
});

describe("options", () => {
  test.each<[ProblemOptions, string[]]>([
    [{ lateAfter: { hours: 2 } }, ["paused", "blocked", "schedule", "failing"]],
    [{ lateAfter: { days: 2 } }, ["paused", "blocked", "failing"]],
    [{ lateAfterByQueue: { default: { days: 2 } } }, ["paused", "blocked", "schedule", "failing"]],
    [
      { lateAfterByQueue: { other: { days: 2 } } },
      ["late", "paused", "blocked", "schedule", "failing"],
    ],
    [
      { lateAfter: { days: 2 }, lateAfterByQueue: { default: { minutes: 30 } } },
      ["late", "paused", "blocked", "failing"],
    ],
    [
      { lateAfterByQueue: new Map([["default", { days: 2 }]]) as never },
      ["paused", "blocked", "schedule", "failing"],
    ],
    [
      { lateAfter: { days: 2 }, finishWithinByQueue: { default: { hours: 1 } } },
      ["late", "paused", "blocked", "failing"],
    ],
    [{ pausedAfter: { days: 2 } }, ["late", "blocked", "schedule", "failing"]],
  ])("%j leaves %j", async (options, kinds) => {
    expect(await listKinds(options)).toEqual(kinds);
  });

  test.each<[unknown, string]>([
    [{ late: { hours: 1 } }, "late"],
    [{ lateAfter: 900 }, "lateAfter"],
    [{ lateAfter: { minutes: -1 } }, "lateAfter"],
    [{ pausedAfter: "1 day" }, "pausedAfter"],
    [{ lateAfterByQueue: 5 }, "lateAfterByQueue"],
    [{ lateAfterByQueue: { llm: 5 } }, "lateAfterByQueue.llm"],
    [{ lateAfterByQueue: { hours: 2 } }, "lateAfterByQueue.hours"],
    [{ finishWithinByQueue: { llm: 5 } }, "finishWithinByQueue.llm"],
    [{ timeout: { seconds: 0 } }, "timeout"],
    [{ timeout: { hours: 1 } }, "timeout"],
    [null, "listProblems()"],
  ])("%j is invalid", async (options, named) => {
    await expect(listKinds(options as ProblemOptions)).rejects.toMatchObject({
      code: "INVALID_OPTION",
      message: expect.stringContaining(named),
    });
  });
});
