import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.object({});
const queue = createQueue({
  jobs: { mail: defineJob({ payload, retryIf: () => false }), sync: defineJob({ payload }) },
});
const admin = createAdmin({ queue });

/** Some jobs that end in the same second, `second` seconds into an hour that began `hoursAgo`. */
type Burst = readonly [
  count: number,
  outcome: "done" | "failed",
  hoursAgo: number,
  second: number,
  name?: string,
];

const ADD_BURST_SQL = `
  with burst as (
    select date_bin('1 hour', $6::timestamptz, 'epoch') - $3 * interval '1 hour' as hour, $4 * interval '1 second' as later
  ),
  jobs as (
    insert into queue_jobs (queue, name, payload, attempts, status, outcome, finished_at)
    select 'default', $5, '{}', 1, $2, $2, hour + later from burst, generate_series(1, $1)
  )
  insert into queue_activity as old (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  select 60, hour, 'default', $5, $1 * ($2 = 'done')::int, $1 * ($2 = 'failed')::int, 0, '{}', '{}' from burst
  on conflict (minutes, begins_at, queue, name) do update
  set done = old.done + excluded.done, failed = old.failed + excluded.failed`;

async function addBursts(bursts: readonly Burst[]): Promise<void> {
  const now = new Date();
  for (const [count, outcome, hoursAgo, second, name = "mail"] of bursts)
    await fixture.rows(ADD_BURST_SQL, [count, outcome, hoursAgo, second, name, now]);
}

const alarm = (attempts: number) => ({
  kind: "failing",
  queue: "default",
  jobName: "mail",
  text: expect.stringContaining(`The last ${attempts} attempts of`),
});

const done = (count: number, hoursAgo: number, second = 0): Burst => [
  count,
  "done",
  hoursAgo,
  second,
];
const failed = (count: number, hoursAgo: number, second = 1): Burst => [
  count,
  "failed",
  hoursAgo,
  second,
];

describe.each(DRIVERS)("on $driver", ({ open }) => {
  function connect(): Fixture["db"] {
    const app = open(fixture.url);
    onTestFinished(app.close);
    return app.db as unknown as Fixture["db"];
  }

  test("a fan-out whose jobs all fail at once is an alarm, until a job succeeds", async () => {
    const db = connect();
    async function run(count: number, mail: () => void): Promise<void> {
      for (let made = 0; made < count; made += 1) await queue.enqueueNow(db, "mail", {});
      const handlers = { mail, sync() {} };
      const instrumentation = fixture.spy.listener;
      await createDrain({
        queue,
        db,
        handlers,
        instrumentation,
        maxDuration: { seconds: 60 },
      }).now();
    }
    await run(25, () => {
      throw new Error("The key was revoked");
    });
    expect(await admin.listProblems(db)).toEqual([alarm(25)]);
    await run(1, () => {});
    expect(await admin.listProblems(db)).toEqual([]);
  });

  test.each<readonly [string, number, readonly Burst[]]>([
    ["500 of 500 failed", 500, [failed(500, 2)]],
    ["they failed 20 hours ago", 500, [failed(500, 20)]],
    ["the previous run succeeded", 500, [done(500, 20), failed(500, 2)]],
    ["the first few succeeded", 497, [done(3, 2), failed(497, 2)]],
    ["they began in the hour of the success", 20, [done(3, 3), failed(10, 3), failed(10, 2)]],
    ["they are half of the successes", 20, [done(40, 3), failed(20, 2)]],
    ["only another name succeeds", 30, [done(1, 2), failed(30, 2), [900, "done", 2, 9, "sync"]]],
  ])("is an alarm: %s", async (_, attempts, bursts) => {
    await addBursts(bursts);
    expect(await admin.listProblems(connect())).toEqual([alarm(attempts)]);
  });

  test.each<readonly [string, readonly Burst[]]>([
    ["19 failed jobs", [failed(19, 2)]],
    ["a newsletter that ends with 25 bad addresses", [done(975, 2), failed(25, 2)]],
    ["a newsletter whose bad addresses fail an hour later", [done(975, 3), failed(25, 2)]],
    ["under half of the successes", [done(41, 3), failed(20, 2)]],
    ["a success in the same minute", [failed(500, 2), done(1, 2, 2)]],
    ["a success in a later hour", [failed(500, 3), done(1, 2)]],
    ["19 since the success", [failed(500, 2), done(1, 2, 2), failed(19, 2, 3)]],
    ["failures of yesterday", [failed(500, 25)]],
  ])("is no alarm: %s", async (_, bursts) => {
    await addBursts(bursts);
    expect(await admin.listProblems(connect())).toEqual([]);
  });

  test("failed jobs do not count from an earlier success if the last has been pruned", async () => {
    await addBursts([done(1, 3), failed(500, 2), done(1, 2, 2)]);
    await fixture.rows("delete from queue_jobs where id = (select max(id) from queue_jobs)");
    expect(await admin.listProblems(connect())).toEqual([]);
  });
});
