import { sql } from "drizzle-orm";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import type { PostgresServer } from "../../../examples/support/postgres-server.js";
import { tableNames } from "../../../src/db/table-names.js";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { startPostgresServer } from "../../support/postgres-server.js";
import { waitUntil } from "../../support/wait-until.js";

type Tx = TxOf<Fixture["db"]>;

const keyed = { payload: z.string(), idempotencyKey: (key: string) => key };
const queue = createQueue({
  jobs: { work: defineJob(keyed), open: defineJob({ ...keyed, keepKey: "while open" }) },
  messages: { paid: z.string() },
});
const withBatch = (tx: Tx) => Object.assign(tx, { batch: () => Promise.resolve([]) });

const CALLS: Record<string, (tx: Tx) => PromiseLike<unknown>> = {
  enqueue: (tx) => queue.enqueue(tx, "work", "one"),
  "enqueue with keepKey": (tx) => queue.enqueue(tx, "open", "one"),
  enqueueMany: (tx) => queue.enqueueMany(tx, [{ name: "work", payload: "many" }]),
  enqueueInBatch: (tx) => queue.enqueueInBatch(withBatch(tx), "work", "batch"),
  "enqueueInBatch with keepKey": (tx) => queue.enqueueInBatch(withBatch(tx), "open", "batch"),
  send: (tx) => queue.send(tx, "paid", "key", "value", { idempotencyKey: "once" }),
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
  await Promise.all([transaction.finally(() => void (hasEnded = true)), cancelWait]);
  return hasWaited;
}

test.for(Object.entries(CALLS))(
  "a duplicate %s waits for the synchronous standby",
  async ([, call]) => {
    await fixture.db.transaction(async (tx) => call(tx));
    expect(await waitsForStandby(call)).toBe(true);
    expect(await fixture.rows("select from pg_largeobject_metadata")).toEqual([]);
  },
);

test("a duplicate enqueue still succeeds where large objects are forbidden", async () => {
  await fixture.rows("revoke execute on function lo_create from public");
  await queue.enqueueNow(fixture.db, "work", "revoked");
  expect(await waitsForStandby((tx) => queue.enqueue(tx, "work", "revoked"))).toBe(false);
});
