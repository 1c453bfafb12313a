import { describe, expect, onTestFinished, test } from "vitest";
import { DRIVERS } from "../support/drivers.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { createTestDrain, queue } from "./fixture.js";

describe.for(DRIVERS)("a drain on $driver whose jobs table is locked", ({ open }) => {
  async function lockJobs(seconds: number) {
    const fixture = await openFixture();
    const { db, close } = open(fixture.url);
    const app = { db: db as unknown as Fixture["db"], spy: fixture.spy };
    const drain = createTestDrain(app, {
      only: ["note"],
      maxDuration: { milliseconds: seconds * 1_000 },
    });
    await queue.enqueueNow(fixture.db, "note", {});
    const migration = await fixture.pool.connect();
    onTestFinished(async () => {
      migration.release(true);
      await close();
      await fixture.close();
    });
    await migration.query("begin; lock queue_jobs");
    const waiters = () =>
      fixture.rows<{ isPooled: boolean }>(
        `select application_name <> 'drizzle-queue check' as "isPooled" from pg_stat_activity
        where datname = current_database() and wait_event_type = 'Lock'`,
      );
    return { fixture, drain, waiters, unlock: () => migration.query("commit") };
  }

  test("leaves one backend waiting, however many calls time out", async () => {
    const { drain, waiters, unlock } = await lockJobs(5);
    for (const _ of [1, 2]) await expect(drain.now()).rejects.toThrow("checking for due work");
    await waitUntil("the server has ended the queries outside the pool", async () =>
      (await waiters()).every(({ isPooled }) => isPooled),
    );
    expect(await waiters()).toHaveLength(1);
    await unlock();
    expect((await drain.now()).done).toBe(1);
  });

  test("runs its jobs if the lock ends during the call", async () => {
    const { drain, waiters, unlock } = await lockJobs(60);
    const call = drain.now();
    await waitUntil("the query is repeated", async () => (await waiters()).length === 2);
    await unlock();
    expect((await call).done).toBe(1);
  });

  test("returns to the pool after a timeout, if its temporary connection fails", async () => {
    const { fixture, drain, waiters, unlock } = await lockJobs(5);
    const waitForWaiters = (count: number) =>
      waitUntil(`${count} backends wait`, async () => (await waiters()).length === count);
    await expect(drain.now()).rejects.toThrow("checking for due work");
    await waitForWaiters(1);
    const call = drain.now();
    await waitForWaiters(2);
    await fixture.rows(
      `select pg_cancel_backend(pid) from pg_stat_activity
      where datname = current_database() and application_name = 'drizzle-queue check'`,
    );
    await waitForWaiters(1);
    await unlock();
    await expect(call).resolves.toMatchObject({ failed: 0 });
  });
});
