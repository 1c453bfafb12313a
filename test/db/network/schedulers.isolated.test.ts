import { drizzle } from "drizzle-orm/node-postgres";
import { createScheduler } from "drizzle-queue/scheduler";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import {
  dueAtPayload,
  openScheduleFixture,
  queue,
  type ScheduleFixture,
} from "../../features/schedules/fixture.js";
import { random } from "../../support/seed.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { raceAgainstTimer, setTiming } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

const tick = { tick: { job: "note", cron: "* * * * * *", payload: dueAtPayload } } as const;

/** Replaces the default response timeout of ten seconds. */
const RESPONSE_TIMEOUT_MS = 3_000;

let fixture: ScheduleFixture;
beforeAll(async () => {
  fixture = await openScheduleFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const hasMoreJobsThan = (count: number) => async () => (await fixture.jobs()).length > count;

describe("a scheduler", () => {
  test("survives repeated connection losses without enqueuing duplicates", async () => {
    const proxy = await createTcpProxy(fixture.database.url);
    await fixture.create(tick, proxy.url).start();
    for (let time = 0; time < 20; time += 1) {
      await new Promise((done) => setTimeout(done, 50 + random() * 200));
      proxy.cut();
    }
    const count = (await fixture.jobs()).length;
    await waitUntil("the scheduler enqueues again", hasMoreJobsThan(count + 1));
    const times = (await fixture.jobs()).map((job) => job.at);
    expect(times).toEqual([...new Set(times)].toSorted());
    await fixture.clear();
    await proxy.close();
  });

  test("stops promptly if the pool is exhausted, and enqueues nothing afterwards", {
    timeout: 60_000,
  }, async () => {
    setTiming({ responseTimeoutMs: RESPONSE_TIMEOUT_MS });
    const pool = new pg.Pool({ connectionString: fixture.database.url, max: 1 });
    const scheduler = createScheduler({ queue, db: drizzle(pool), schedules: tick });
    await scheduler.start();
    await waitUntil("the scheduler has enqueued a job", hasMoreJobsThan(0));
    const taken = await pool.connect();
    const before = await fixture.jobs();
    await new Promise((done) => setTimeout(done, 1_500));
    await raceAgainstTimer(RESPONSE_TIMEOUT_MS + 2_000, scheduler.stop());
    taken.release();
    // This query waits behind the scheduler's pending checkout, which is thus served before the
    // pool closes.
    await pool.query("select 1");
    await pool.end();
    expect(await fixture.jobs()).toEqual(before);
  });

  test.each([
    ["before the schedule is advanced", "last_job_id = coalesce", "drop"],
    ["before COMMIT", "commit", "drop"],
    ["before the response to COMMIT", "commit", "pass"],
  ] as const)(
    "enqueues an occurrence exactly once if the connection is lost %s",
    async (_, sqlText, action) => {
      await fixture.backdate("yearly", 400 * 86_400);
      const proxy = await createTcpProxy(fixture.database.url);
      let isEnqueuing = false;
      let isCut = false;
      let connectionToCut: number | undefined;
      const cut = (connection: { cut(): void }) => {
        connection.cut();
        return "drop" as const;
      };
      proxy.intercept((chunk, direction, connection) => {
        if (direction === "toClient")
          return connection.id === connectionToCut ? cut(connection) : "pass";
        const text = chunk.toString("latin1");
        // Polls also commit, so the enqueuing transaction is recognized by its insert.
        isEnqueuing ||= text.includes('insert into "public"."queue_jobs"');
        if (!isEnqueuing || isCut || !text.includes(sqlText)) return "pass";
        isCut = true;
        // "drop" loses the statement. "pass" executes it and loses the response.
        connectionToCut = connection.id;
        return action === "drop" ? cut(connection) : "pass";
      });
      const yearly = { job: "note", cron: "0 0 1 1 *", payload: dueAtPayload } as const;
      await fixture.create({ yearly }, proxy.url).start();
      await fixture.spy.next("schedule.errored");
      expect(await fixture.jobs()).toHaveLength(action === "pass" ? 1 : 0);
      // The schedule is yearly, so the retry is for the same occurrence.
      if (action === "drop") await fixture.spy.next("schedule.enqueued");
      else await new Promise((done) => setTimeout(done, 2_500));
      expect(await fixture.jobs()).toHaveLength(1);
      await fixture.clear();
      await proxy.close();
    },
  );

  test("abandons a half-open connection, and stops promptly", {
    timeout: 60_000,
  }, async () => {
    setTiming({ responseTimeoutMs: RESPONSE_TIMEOUT_MS });
    const proxy = await createTcpProxy(fixture.database.url);
    const scheduler = fixture.create(tick, proxy.url);
    await scheduler.start();
    await waitUntil("the scheduler has enqueued a job", hasMoreJobsThan(0));
    proxy.stall();
    // The scheduler polls or enqueues within a second, and gets no response.
    await waitUntil(
      "the scheduler reports an error",
      () => fixture.spy.all().some(({ type }) => type.endsWith(".errored")),
      { timeoutMs: 20_000 },
    );
    proxy.resume();
    const before = (await fixture.jobs()).length;
    await waitUntil("the scheduler enqueues again", hasMoreJobsThan(before));
    proxy.stall();
    await new Promise((done) => setTimeout(done, 1_500));
    await raceAgainstTimer(RESPONSE_TIMEOUT_MS + 2_000, scheduler.stop());
    proxy.resume();
    await scheduler.start();
    const count = (await fixture.jobs()).length;
    await waitUntil("the scheduler enqueues again", hasMoreJobsThan(count));
    const times = (await fixture.jobs()).map((job) => job.at);
    expect(times).toEqual([...new Set(times)]);
    await fixture.clear();
    await proxy.close();
  });
});
