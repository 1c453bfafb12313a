import { readFileSync } from "node:fs";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { tableNames } from "../../../src/db/table-names.js";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { runDoctorChecks } from "../../../src/operator/doctor/run-checks.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import type { PostgresServer } from "../../support/postgres-server.js";
import { startPostgresServer } from "../../support/postgres-server.js";
import { waitUntil } from "../../support/wait-until.js";

type Tx = TxOf<Fixture["db"]>;

const keyed = { payload: z.string(), idempotencyKey: (key: string) => key };
const queue = createQueue({
  jobs: {
    work: defineJob(keyed),
    open: defineJob({ ...keyed, keepKey: "while open" }),
    ship: defineJob({ payload: z.string(), on: "sold" }),
  },
  messages: { paid: z.string(), sold: z.string() },
});
const admin = createAdmin({ queue });
const withBatch = (tx: Tx) => Object.assign(tx, { batch: () => Promise.resolve([]) });

const CALLS: Record<string, (tx: Tx) => PromiseLike<unknown>> = {
  enqueue: (tx) => queue.enqueue(tx, "work", "one"),
  "enqueue with keepKey": (tx) => queue.enqueue(tx, "open", "one"),
  enqueueMany: (tx) => queue.enqueueMany(tx, [{ name: "work", payload: "many" }]),
  enqueueInBatch: (tx) => queue.enqueueInBatch(withBatch(tx), "work", "batch"),
  "enqueueInBatch with keepKey": (tx) => queue.enqueueInBatch(withBatch(tx), "open", "batch"),
  send: (tx) => queue.send(tx, "paid", "key", "value", { idempotencyKey: "once" }),
  "send with a subscriber": (tx) =>
    queue.send(tx, "sold", "key", "value", { idempotencyKey: "once" }),
  "enqueue of a deleted job": (tx) => queue.enqueue(tx, "work", "deleted"),
  queue_enqueue_unique: (tx) =>
    tx.execute(sql`select queue_enqueue_unique('open', '"sql"', idempotency_key => 'sql')`),
  queue_enqueue: (tx) =>
    tx.execute(sql`select queue_enqueue('work', '"sql"', idempotency_key => 'sql')`),
};

let server: PostgresServer;
let fixture: Fixture;
beforeAll(async () => {
  // The standby never answers, so a transaction that asks for it waits until it is cancelled.
  const settings = { synchronous_standby_names: "absent", synchronous_commit: "local" };
  server = await startPostgresServer({ settings });
  fixture = await openFixture(server.url);
  await fixture.rows(enqueueFunctionSql(tableNames({}), 1_000));
  await fixture.rows("create role app_web in role pg_read_all_data, pg_write_all_data");
  await fixture.rows(
    "revoke execute on function lo_create, query_to_xml, ts_stat(text) from public",
  );
  for (const call of Object.values(CALLS)) await fixture.db.transaction(async (tx) => call(tx));
  const { id } = await queue.enqueueNow(fixture.db, "work", "deleted");
  await admin.cancel(fixture.db, id);
  await admin.deleteJob(fixture.db, id);
});
afterAll(async () => {
  await fixture.close();
  await server.dispose();
});

async function waitsForStandby(call: (tx: Tx) => PromiseLike<unknown>): Promise<boolean> {
  let hasEnded = false;
  let hasWaited = false;
  const transaction = fixture.db.transaction(async (tx) => {
    await tx.execute(sql`set local role app_web; set local synchronous_commit = on`);
    await call(tx);
  });
  const cancelWait = waitUntil("the transaction ends or waits", async () => {
    const cancel =
      "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'";
    hasWaited = (await fixture.rows(cancel)).length > 0;
    return hasEnded || hasWaited;
  });
  // Also after an error, or the last poll could cancel the wait of the next transaction.
  await Promise.allSettled([transaction.finally(() => void (hasEnded = true)), cancelWait]);
  await Promise.all([transaction, cancelWait]);
  return hasWaited;
}

async function findings(name: string) {
  const report = await runDoctorChecks(fixture.db, {
    tables: queue.tables,
    isPooled: false,
  });
  return report.findings.filter(({ check }) => check === name);
}

describe.for(Object.entries(CALLS))("a duplicate %s", ([, call]) => {
  test("waits for the synchronous standby", async () => {
    expect(await waitsForStandby(call)).toBe(true);
  });

  test("also waits if its transaction already has an id", async () => {
    const withId = (tx: Tx) => tx.execute("select pg_current_xact_id()").then(() => call(tx));
    expect(await waitsForStandby(withId)).toBe(true);
  });

  test("also waits if COMMIT follows its first statement", async () => {
    const early = (tx: Tx) => Promise.all([call(tx), tx.execute("commit")]);
    expect(await waitsForStandby(early)).toBe(true);
  });
});

test("a duplicate of a job that is rolled back inserts nothing", async () => {
  await fixture.db.transaction(async (tx) => {
    await queue.enqueue(tx, "work", "undone");
    await Promise.all([queue.enqueue(tx, "work", "undone"), tx.execute("rollback")]);
  });
  expect(await fixture.rows("select from queue_jobs where idempotency_key = 'undone'")).toEqual([]);
});

describe("where pg_logical_emit_message is revoked", () => {
  beforeAll(async () => {
    const flush = Number.parseInt(server.version, 10) >= 17 ? ", boolean" : "";
    await fixture.rows(
      `revoke execute on function pg_logical_emit_message(boolean, text, text${flush}) from public`,
    );
  });

  test.for(Object.entries(CALLS))("a duplicate %s succeeds without waiting", async ([, call]) => {
    expect(await waitsForStandby(call)).toBe(false);
  });

  test("a prepared enqueue succeeds with a generic plan", async () => {
    await fixture.db.transaction(async (tx) => {
      await tx.execute("set local role app_web; set local plan_cache_mode = force_generic_plan");
      const countPlans = async () => {
        const { rows } = await tx.execute(`select sum(generic_plans) as plans
          from pg_prepared_statements where statement like '%pg_logical_emit_message%'`);
        return Number(rows[0]?.["plans"]);
      };
      const before = await countPlans();
      for (const created of [true, false, false, false])
        expect(await queue.enqueue(tx, "work", "generic")).toMatchObject({ created });
      expect(await countPlans()).toBeGreaterThan(before);
    });
  });

  test("doctor names the role, and its remedy restores the wait", async () => {
    const [finding] = await findings("standby");
    expect(finding?.fact).toMatch(/^app_web may not.*failover/);
    await fixture.rows(String(finding?.remedy.split("run: ")[1]));
    expect(await findings("standby")).toEqual([]);
    expect(await waitsForStandby((tx) => queue.enqueue(tx, "work", "one"))).toBe(true);
  });
});

// The fixtures are the output of `drizzle-queue sql --enqueue` in those releases.
test.each([
  ["0.2.0", "queue_enqueue"],
  ["0.5.0", "queue_enqueue_unique"],
])("doctor reports the SQL functions of %s until they are recreated", async (release, name) => {
  const file = new URL(`fixtures/enqueue-functions-${release}.sql`, import.meta.url);
  await fixture.rows(readFileSync(file, "utf8"));
  expect(await findings("sql_functions")).toMatchObject([{ fact: expect.stringContaining(name) }]);
  await fixture.rows(enqueueFunctionSql(queue.tables, 1_000));
  expect(await findings("sql_functions")).toEqual([]);
});
