/** No rule of a definition starts a job before the time that its enqueue names. */
import { createQueue, defineJob, type EnqueueOptions } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../support/drivers.js";
import { openFixture } from "../support/fixture.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.number();
const key = (): string => "post";
const delays = { delay: { seconds: 20 }, maxDelay: { minutes: 1 } };
const queue = createQueue({
  jobs: {
    debounce: defineJob({ payload, debounce: { key, ...delays } }),
    "debounce without a delay": defineJob({ payload, debounce: { key, cancelsRunning: true } }),
    "debounce and startWithin": defineJob({
      payload,
      debounce: { key, ...delays },
      startWithin: { hours: 1 },
    }),
    "debounce and limitKey": defineJob({
      payload,
      debounce: { key, ...delays },
      queue: "fair",
      limitKey: key,
    }),
    orderingKey: defineJob({ payload, orderingKey: key }),
    keepKey: defineJob({ payload, idempotencyKey: (n) => n, keepKey: "while open" }),
    startWithin: defineJob({ payload, startWithin: { hours: 1 } }),
  },
  limits: { fair: { perKey: { running: 1 } } },
});
const NAMES = Object.keys(queue.jobs) as (keyof typeof queue.jobs)[];
const tomorrow = (): EnqueueOptions => ({ runAt: new Date(Date.now() + 86_400_000) });

/** Each job's payload, the hours until it is due, and the hours that it then has to start. */
const listJobs = async (): Promise<readonly string[]> =>
  (
    await fixture.rows<{ job: string }>(`
      select concat_ws(' ', payload, 'in', round(extract(epoch from available_at - now()) / 3600),
        round(extract(epoch from start_by - available_at) / 3600)) as job
      from queue_jobs order by id`)
  ).map(({ job }) => job);

describe.for(DRIVERS)("on $driver", (driver) => {
  function open() {
    const { db, close } = driver.open(fixture.url);
    onTestFinished(close);
    return db;
  }

  describe.for<[string, () => EnqueueOptions]>([
    ["runAt", tomorrow],
    ["delay", () => ({ delay: { days: 1 } })],
  ])("a second enqueue with a %s of a day", ([, getOptions]) => {
    test.for(NAMES)("is due then, with %s", async (name) => {
      const db = open();
      await queue.enqueueNow(db, name, 1, { delay: { seconds: 20 } });
      await queue.enqueueNow(db, name, 2, getOptions());
      expect((await listJobs()).at(-1)).toBe(
        name.endsWith("startWithin") ? "2 in 24 1" : "2 in 24",
      );
    });

    test("is due then in enqueueMany", async () => {
      const db = open();
      await queue.enqueueNow(db, "debounce", 1);
      await db.transaction((tx) =>
        queue.enqueueMany(tx, [{ name: "debounce", payload: 2, options: getOptions() }]),
      );
      expect(await listJobs()).toEqual(["2 in 24"]);
    });
  });

  test("a runAt for tomorrow neither puts off a due job, nor runs with it", async () => {
    const [db, ran] = [open(), [] as number[]];
    await queue.enqueueNow(db, "debounce", 1, { delay: { seconds: 0 } });
    expect(await queue.enqueueNow(db, "debounce", 2, tomorrow())).toMatchObject({ created: true });
    const handlers = { debounce: ({ payload: n }: { payload: number }) => void ran.push(n) };
    await drainJobs({ queue, db, handlers, only: ["debounce"] });
    expect([ran, (await listJobs()).at(-1)]).toEqual([[1], "2 in 24"]);
  });

  test("a runAt of now replaces a due job, although the app's clock is slightly ahead", async () => {
    const name = "debounce without a delay";
    const db = open();
    await queue.enqueueNow(db, name, 1);
    await queue.enqueueNow(db, name, 2, { runAt: new Date(Date.now() + 900) });
    expect(await listJobs()).toEqual(["2 in 0"]);
  });

  test.for<[string, () => EnqueueOptions, string]>([
    ["a delay of a day", () => ({ delay: { days: 1 } }), "2 in 4"],
    ["a runAt within maxDelay", () => ({ runAt: new Date(Date.now() + 30_000) }), "2 in -20"],
  ])("a busy key that always gets %s is not put off", async ([, getOptions, expected]) => {
    const db = open();
    await queue.enqueueNow(db, "debounce", 1, getOptions());
    await fixture.rows(
      "update queue_jobs set created_at = created_at - interval '20 hours', available_at = available_at - interval '20 hours'",
    );
    await queue.enqueueNow(db, "debounce", 2, getOptions());
    expect(await listJobs()).toEqual([expected]);
  });
});
