import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, type QueueEvent } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { skipTime } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

/** A node's payload is its name. It starts the children listed here, or else sleeps. */
const CHILDREN: Readonly<Record<string, readonly string[]>> = {
  root: ["child", "common"],
  child: ["grandchild"],
  common: ["below common"],
  neighbour: ["nephew"],
  sharer: ["common"],
};
const node = defineJob({ payload: z.string(), idempotencyKey: (name) => name, keepKey: "always" });
const context = { schema: z.string(), tenant: (tenant: string) => tenant };
const queue = createQueue({ jobs: { node }, context });
const handlers = defineHandlers(queue, {
  async node({ payload, step }) {
    const children = CHILDREN[payload];
    await (children ? step.jobs("node", children) : step.sleep("rest", { days: 1 }));
  },
});
let events: QueueEvent[];
const admin = createAdmin({
  queue,
  instrumentation: { event: (event) => void events.push(event) },
});
const withChildren = { withChildren: true };
const FAMILY = ["below common", "child", "common", "grandchild", "root"];

let fixture: Fixture;
let root: number;
async function start(name: string): Promise<number> {
  const { id } = await queue.enqueueNow(fixture.db, "node", name, { context: "acme" });
  await drainJobs({ queue, db: fixture.db, handlers });
  return id;
}
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(async () => {
  await fixture.clear();
  root = await start("root");
  await start("neighbour");
  events = [];
});
afterAll(() => fixture.close());

const cancelled = async () =>
  (await fixture.rows("select payload from queue_jobs where cancel_requested_at is not null"))
    .map((row) => String(row["payload"]))
    .sort();
const update = (name: string, assignments: string) =>
  fixture.rows(`update queue_jobs set ${assignments} where payload = '"${name}"'`);

test.for([
  ["an id", () => root],
  ["an id and a tenant", () => ({ id: root, tenant: "acme" })],
  ["a key", () => ({ name: "node", idempotencyKey: "root", tenant: "acme" }) as const],
] as const)("cancels the descendants of %s, as one action", async ([, job]) => {
  expect(await admin.cancel(fixture.db, job(), withChildren)).toBe("cancelled");
  expect(await cancelled()).toEqual(FAMILY);
  expect(events).toMatchObject([
    { action: "cancel", outcome: "changed", inTransaction: false, jobIds: { length: 5 } },
  ]);
});

test.for([
  ["has failed", "status = 'failed', outcome = 'failed', finished_at = now()", "ended", 4],
  ["is running", "status = 'running', lease_until = 'infinity'", "requested", 5],
] as const)("cancels the children of a job that %s", async ([, state, answer, count]) => {
  await update("root", state);
  expect(await admin.cancel(fixture.db, root, withChildren)).toBe(answer);
  expect(await cancelled()).toEqual(FAMILY.slice(0, count));
});

test("leaves the children without the option, and everything for another tenant", async () => {
  expect(await admin.cancel(fixture.db, { id: root, tenant: "b" }, withChildren)).toBe("missing");
  await admin.cancel(fixture.db, root, { withChildren: false });
  expect(await cancelled()).toEqual(["root"]);
});

test("spares a child that another job waits for, with its own children", async () => {
  await start("sharer");
  await admin.cancel(fixture.db, root, withChildren);
  expect(await cancelled()).toEqual(["child", "grandchild", "root"]);
});

test("spares another tenant's child if the call names a tenant", async () => {
  await update("grandchild", `tags = '{"tenant": "b"}'`);
  await admin.cancel(fixture.db, { id: root, tenant: "acme" }, withChildren);
  expect(await cancelled()).toEqual(FAMILY.filter((name) => name !== "grandchild"));
});

test("is undone with the caller's transaction", async () => {
  const attempt = fixture.db.transaction(async (tx) => {
    await admin.cancel(tx, root, withChildren);
    tx.rollback();
  });
  await expect(attempt).rejects.toThrow("Rollback");
  expect(await cancelled()).toEqual([]);
});

test("cancels no child after the caller's transaction has rolled back", async () => {
  await fixture.db.transaction((tx) =>
    Promise.all([
      expect(admin.cancel(tx, root, withChildren)).rejects.toMatchObject({
        code: "NOT_A_TRANSACTION",
      }),
      tx.execute("rollback").execute(),
    ]),
  );
  expect(await cancelled()).toEqual([]);
});

test.for([{ withChildren: "yes" }, { children: true }])("rejects %j", async (options) => {
  await expect(admin.cancel(fixture.db, root, options as never)).rejects.toMatchObject({
    code: "INVALID_OPTION",
  });
});

describe.for([
  ["root", {}, ["root"]],
  ["grandchild", withChildren, FAMILY],
] as const)("while the %s is locked", ([name, options, expected]) => {
  /** Calls `meanwhile` once the cancel has tried the locked job more often than `cancelMany` would. */
  const cancelWhileLocked = async (meanwhile: (call: Promise<unknown>) => unknown) => {
    let tries = 0;
    const logger = { logQuery: (text: string) => void (tries += +text.includes("skip locked")) };
    const db = drizzle({ client: fixture.pool, logger });
    const [call] = await fixture.db.transaction(async (tx) => {
      await tx.execute(`select from queue_jobs where payload = '"${name}"' for update`);
      const outcome = admin.cancel(db, root, options).catch((error: unknown) => error);
      await waitUntil("the cancel has retried", () => tries > 14);
      await meanwhile(outcome);
      return [outcome];
    });
    return call;
  };

  test("waits for the lock to end", async () => {
    expect(await cancelWhileLocked(() => {})).toBe("cancelled");
    expect(await cancelled()).toEqual(expected);
  });

  test("throws after five seconds, and has cancelled nothing", async () => {
    const error = await cancelWhileLocked((call) => (skipTime(5_000), call));
    expect(error).toMatchObject({ code: "JOB_LOCKED" });
    expect(await cancelled()).toEqual([]);
    expect(events).toMatchObject([{ outcome: "errored", errorCode: "JOB_LOCKED", jobIds: [] }]);
  });
});
