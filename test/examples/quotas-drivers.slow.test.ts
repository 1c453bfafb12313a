import { sql } from "drizzle-orm";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { createHandlers, queue, quotas, raiseQuota, spend } from "../../examples/recipes/quotas.js";
import { queue as twoWindows } from "../../examples/recipes/two-windows.js";
import { DRIVERS } from "../support/drivers.js";
import { expireLeasesAfterKill } from "../support/expire-leases.js";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { seedKeyStarts } from "../support/key-starts.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { CREATE_QUOTAS_SQL } from "./quotas-table.js";

const admin = createAdmin({ queue });
const maxDuration = { minutes: 1 };

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  // The recipe's now() reads this clock. The library's own calls name pg_catalog.
  await fixture.pool.query(`
    create table clock as select now() as at;
    create function public.now() returns timestamptz language sql stable as 'select at from clock';
    alter database "${fixture.name}" set search_path = public, pg_catalog;
    set local search_path = public, pg_catalog;
    ${CREATE_QUOTAS_SQL}`);
});
beforeEach(async () => {
  await fixture.clear();
  await fixture.rows("delete from quotas");
  await setClock("2024-01-15T00:00Z");
  await fixture.db.insert(quotas).values(["acme", "other"].map((key) => ({ key, allowance: 100 })));
});
afterAll(() => fixture.close());

const setClock = (at: string) => fixture.rows("update clock set at = $1", [at]);
const readQuota = async () =>
  (await fixture.db.select().from(quotas)).find(({ key }) => key === "acme");
const count = async (status: string): Promise<number> =>
  (await fixture.rows("select from queue_jobs where status = $1", [status])).length;
const listThrottled = async () =>
  (await admin.listThrottles(fixture.db)).map(({ limitKey }) => limitKey);

async function ask(customer: string, tokens: number, times = 1): Promise<void> {
  for (let n = 0; n < times; n++) await queue.enqueueNow(fixture.db, "ask", { customer, tokens });
}

/** Kills a worker in the middle of a job, and expires its lease. */
async function crash(recipe: "quotas" | "two-windows"): Promise<void> {
  const script = new URL("./quotas-process.ts", import.meta.url);
  const child = spawnWorkerProcess(script, { args: [recipe], env: { DATABASE_URL: fixture.url } });
  await child.waitFor("called");
  child.kill("SIGKILL");
  await child.exit;
  await expireLeasesAfterKill(fixture.pool);
}

describe.each(DRIVERS)("on $driver", ({ open }) => {
  let app: Pick<Fixture, "db" | "close">;
  beforeAll(() => {
    app = open(fixture.url) as unknown as typeof app;
  });
  afterAll(() => app.close());

  test.each([
    ["month", "Pacific/Kiritimati", "2024-01-31T23:59:59Z", "2024-02-01T00:00Z", 1],
    ["month", "America/Los_Angeles", "2024-02-01T00:00Z", "2024-03-01T00:00Z", 3_600],
    ["month", "UTC", "2024-02-28T23:59Z", "2024-03-01T00:00Z", 3_600],
    ["month", "UTC", "2025-02-28T23:59Z", "2025-03-01T00:00Z", 60],
    ["month", "Europe/Berlin", "2024-03-02T00:00Z", "2024-04-01T00:00Z", 3_600],
    ["month", "Asia/Kathmandu", "2024-12-31T23:30Z", "2025-01-01T00:00Z", 1_800],
    ["day", "Europe/Berlin", "2024-03-31T12:00Z", "2024-04-01T00:00Z", 3_600],
    ["hour", "Asia/Kathmandu", "2024-05-05T10:50Z", "2024-05-05T11:00Z", 600],
    ["minute", "UTC", "2024-05-05T10:50:20Z", "2024-05-05T10:51Z", 40],
  ] as const)(
    "a quota by %s, used up in %s at %s, resets at %s",
    async (...[period, zone, at, end, seconds]) => {
      const use = (weight: number) =>
        app.db.transaction(async (tx) => {
          await tx.execute(sql`select set_config('timezone', ${zone}, true)`);
          await spend(tx, "acme", weight);
        });
      await app.db.update(quotas).set({ period });
      await setClock(at);
      await use(100);
      await expect(use(1)).rejects.toMatchObject({ delayMs: seconds * 1_000, holds: "limitKey" });
      expect(await readQuota()).toMatchObject({ used: 100, resetsAt: new Date(end) });
      // The second transaction began before the reset, but got the row after it.
      for (const time of [end, at, end]) await setClock(time).then(() => use(7));
      expect(await readQuota()).toMatchObject({ used: 21 });
    },
  );

  describe.each(["worker", "drain"])("in a %s with two slots", (runner) => {
    const common = () => ({ db: app.db, concurrency: 2, instrumentation: fixture.spy.listener });

    /** Runs the quota's jobs until `done` are done and `throttled` keys wait. */
    async function run(
      done: number,
      throttled: string[],
      callModel = async (): Promise<void> => {},
    ): Promise<void> {
      const options = { ...common(), queue, handlers: createHandlers(app.db, callModel) };
      if (runner === "drain") await createDrain({ ...options, maxDuration }).now();
      else {
        await using worker = createWorker(options);
        await worker.start();
        await waitUntil(
          "the jobs are done or throttled",
          async () =>
            (await count("done")) >= done &&
            (await listThrottled()).length >= throttled.length &&
            (await count("running")) === 0,
        );
      }
      expect([await count("done"), await listThrottled()]).toEqual([done, throttled]);
    }

    test("a quota holds only its own customer, until it is raised or the month ends", async () => {
      await ask("acme", 30, 12);
      const slotsAreBusy = createGate();
      let calls = 0;
      await run(4, ["acme"], () => {
        if (++calls === 2) slotsAreBusy.open();
        return slotsAreBusy.opened;
      });
      expect([calls, (await readQuota())?.used]).toEqual([4, 120]);
      await ask("other", 50, 3);
      await run(6, ["acme", "other"]);

      await raiseQuota(app.db, "acme", 360);
      expect(await listThrottled()).toEqual(["other"]);
      await run(14, ["other"]);

      await setClock("2024-02-01T00:00Z");
      await fixture.pool.query(`
        update queue_limits set held_until = held_until - interval '1 hour';
        update queue_jobs set available_at = statement_timestamp() where status = 'queued'`);
      await run(15, []);
      expect(await fixture.rows("select from queue_jobs where attempts <> 1")).toEqual([]);
    });

    test("a crashed job pays once, and a job that can never fit fails without paying", async () => {
      await ask("acme", 60);
      await crash("quotas");
      await ask("acme", 101);
      await ask("unknown", 1);
      await ask("acme", 40);
      await run(2, []);
      expect(await readQuota()).toMatchObject({ used: 100 });
      expect(
        await fixture.rows("select last_error from queue_jobs where status = 'failed' order by id"),
      ).toEqual([
        { last_error: expect.stringContaining("101 exceeds the whole quota") },
        { last_error: expect.stringContaining("unknown has no quota") },
      ]);
      await raiseQuota(app.db, "acme", 201);
      await admin.requeueMany(
        app.db,
        await admin.listJobIds(app.db, { status: "failed", limitKey: "acme" }),
      );
      await run(3, []);
    });

    test("both rate windows hold, and count the start of a crashed job", async () => {
      await seedKeyStarts(fixture.pool, "api", "all", 4_988);
      await twoWindows.enqueueNow(app.db, "lookUp", "first");
      await crash("two-windows");
      for (let n = 0; n < 14; n++) await twoWindows.enqueueNow(app.db, "lookUp", "next");
      const times: number[] = [];
      const slotsAreBusy = createGate();
      const lookUp = (): Promise<void> => {
        if (times.push(performance.now()) === 2) slotsAreBusy.open();
        return slotsAreBusy.opened;
      };
      const options = { ...common(), queue: twoWindows, handlers: { lookUp } };
      const drain = createDrain({ ...options, maxDuration });
      if (runner === "drain")
        await waitUntil("the hour is used up", () => drain.now().then(() => times.length >= 11));
      else {
        await using worker = createWorker(options);
        await worker.start();
        await waitUntil("the hour is used up", () => times.length >= 11);
      }
      await drain.now();
      expect(times).toHaveLength(11);
      expect(Number(times[10]) - Number(times[0])).toBeGreaterThanOrEqual(1_000);
    });
  });
});
