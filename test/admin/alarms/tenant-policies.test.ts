import { sql } from "drizzle-orm";
import { createQueue } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, describe, expect, onTestFinished, test } from "vitest";
import { roleGrantsSql } from "../../../src/db/grants/roles.js";
import { DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { dropRoles, uniqueRole } from "../../support/roles.js";

const fixture = await openFixture();
const queue = createQueue({ jobs: {} });
const admin = createAdmin({ queue });
const role = uniqueRole("web");
await fixture.pool.query(`create role ${role} login password 'secret';
  ${roleGrantsSql(queue.tables, "app", role)}
  insert into queue_jobs (queue, name, payload, created_at, available_at)
  values ('default', 'mail', '{"tenant": "acme"}', now() - interval '6 hours', now() - interval '6 hours')`);
const url = Object.assign(new URL(fixture.url), { username: role, password: "secret" }).href;
afterAll(async () => {
  await fixture.close();
  await dropRoles(role);
});

const OF_TENANT = "using (payload ->> 'tenant' = current_setting('app.tenant', true))";

async function secure(table: string, ...policies: readonly string[]): Promise<void> {
  await fixture.rows(`alter table ${table} enable row level security`);
  for (const [index, policy] of policies.entries())
    await fixture.rows(`create policy p${index} on ${table} ${policy}`);
  onTestFinished(async () => {
    await fixture.rows(`alter table ${table} disable row level security`);
    for (const index of policies.keys()) await fixture.rows(`drop policy p${index} on ${table}`);
  });
}

describe.each(DRIVERS)("on $driver", ({ open }) => {
  const connect = () => {
    const { db, close } = open(url);
    onTestFinished(close);
    return db;
  };

  test.each([
    ["queue_jobs", [OF_TENANT]],
    ["queue_jobs", ["using (true)", `as restrictive ${OF_TENANT}`]],
    ["queue_user_schedules", [OF_TENANT]],
    ["queue_schedules", ["using (name = current_user)"]],
    ["queue_controls", ["using (queue = current_user)"]],
    ["queue_activity", ["using (queue = current_user)"]],
  ])("a pool is refused, and not told to widen the role, if %s has %j", async (table, policies) => {
    await secure(table, ...policies);
    const problems = admin.listProblems(connect());
    await expect(problems).rejects.toMatchObject({
      code: "TABLES_HIDDEN",
      message: expect.stringMatching(`${role} in .*${table}.*pass a transaction.*another role`),
    });
    await expect(problems).rejects.not.toThrow("using (true)");
  });

  test("a pool is refused if the role has no policy for the schedules", async () => {
    await secure("queue_schedules");
    await expect(admin.listProblems(connect())).rejects.toMatchObject({ code: "TABLES_HIDDEN" });
  });

  test.each([
    ["queue_jobs", [OF_TENANT, `to ${role} using (true)`]],
    ["queue_jobs", ["for select using (true)", `for update ${OF_TENANT}`]],
    ["queue_journal", ["using (name = current_user)"]],
  ])("a pool sees the late job if %s has %j", async (table, policies) => {
    await secure(table, ...policies);
    expect(await admin.listProblems(connect())).toMatchObject([{ kind: "late" }]);
  });

  test("a transaction gets the problems of its tenant, and the owner gets all", async () => {
    await secure("queue_jobs", OF_TENANT);
    const db = connect();
    const listAs = (tenant: string) =>
      db.transaction(async (tx) => {
        await tx.execute(sql`select set_config('app.tenant', ${tenant}, true)`);
        return admin.listProblems(tx);
      });
    expect(await listAs("acme")).toMatchObject([{ kind: "late" }]);
    expect(await listAs("globex")).toEqual([]);
    expect(await admin.listProblems(fixture.db)).toMatchObject([{ kind: "late" }]);
  });
});
