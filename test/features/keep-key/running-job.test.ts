import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

type Tx = TxOf<Fixture["db"]>;
type Call = (tx: Tx) => Promise<unknown>;

const payload = z.string();
const queue = createQueue({
  jobs: {
    sync: defineJob({ payload, idempotencyKey: (user) => user, keepKey: "while open" }),
    charge: defineJob({ payload }),
    index: defineJob({
      payload,
      debounce: { key: () => "all", delay: { hours: 1 }, maxDelay: { hours: 2 } },
    }),
  },
});
const admin = createAdmin({ queue });
const batchWith = (tx: Tx, name: "charge" | "index") =>
  queue.enqueueMany(tx, [
    { name: "sync", payload: "ada" },
    { name, payload: "new" },
  ]);

let fixture: Fixture;
let running: number;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(async () => {
  await fixture.clear();
  running = (await queue.enqueueNow(fixture.db, "sync", "ada")).id;
  await fixture.rows(`update queue_jobs set status = 'running', attempts = 1, lease_version = 1,
    started_at = now(), lease_until = now() + interval '1 hour'`);
});
afterAll(() => fixture.close());

const cancel = () => admin.cancel(fixture.db, running);
const written = () => fixture.rows("select payload from queue_jobs where status = 'queued'");

/** Ends the transaction right after the call's first statement. */
const endEarly = (call: Call, end: string) =>
  fixture.db.transaction((tx) => Promise.all([call(tx), tx.execute(end)]));

describe.for(["charge", "index"] as const)("a batch of a running job's key and %s", (name) => {
  const call: Call = (tx) => batchWith(tx, name);

  test.for(["rollback", "commit"])("is part of an early %s", async (end) => {
    await endEarly(call, end);
    expect(await written()).toHaveLength(end === "commit" ? 1 : 0);
  });

  test("leaves nothing if that job is being cancelled", async () => {
    await cancel();
    await fixture.db.transaction(async (tx) => {
      await expect(call(tx)).rejects.toMatchObject({ code: "IDEMPOTENCY_CONFLICT" });
      await tx.execute("select 'still usable'");
    });
    expect(await written()).toEqual([]);
  });

  test("does not delete what an early commit has published", async () => {
    await cancel();
    await expect(endEarly(call, "commit")).rejects.toMatchObject({ code: "NOT_A_TRANSACTION" });
    expect(await written()).toHaveLength(1);
  });
});

test("a conflict does not abort the connection's next transaction", async () => {
  await queue.enqueueNow(fixture.db, "index", "old");
  await cancel();
  await expect(
    endEarly((tx) => batchWith(tx, "index"), "rollback and chain"),
  ).rejects.toMatchObject({ code: "NOT_A_TRANSACTION" });
});

test("a conflict aborts the transaction if the batch has replaced a debounced job", async () => {
  await queue.enqueueNow(fixture.db, "index", "old");
  await cancel();
  await fixture.db.transaction(async (tx) => {
    await expect(batchWith(tx, "index")).rejects.toThrow(/is being cancelled/);
  });
  expect(await written()).toEqual([{ payload: "old" }]);
});
