import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { waitUntil } from "../../support/wait-until.js";
import { dueAtPayload, openScheduleFixture, type ScheduleFixture } from "./fixture.js";

const yearly = { job: "note", cron: "0 0 1 1 *", payload: dueAtPayload } as const;
const tick = { job: "note", cron: "* * * * * *", payload: dueAtPayload } as const;

let fixture: ScheduleFixture;
beforeAll(async () => {
  fixture = await openScheduleFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const count = async (text: string): Promise<number> => {
  const { rows } = await fixture.database.pool.query<{ n: number }>(
    `select count(*)::int as n ${text}`,
  );
  return rows[0]?.n ?? 0;
};

describe("a scheduler with many schedules", () => {
  test("initializes 501 schedules over a slow network", async () => {
    const proxy = await createTcpProxy(fixture.database.url);
    proxy.delay(15);
    const many = Object.fromEntries(Array.from({ length: 500 }, (_, n) => [`s${n}`, yearly]));
    await fixture.create({ ...many, tick }, proxy.url).start();
    await waitUntil("a job is enqueued", async () => (await fixture.jobs()).length > 0);
    expect(await count("from queue_schedules where next_due_at is not null")).toBe(501);
    expect(fixture.spy.all("statement.errored")).toEqual([]);
    await fixture.clear();
    await proxy.close();
  });

  test("a slow enqueue does not postpone a schedule that becomes due meanwhile", async () => {
    // Make the slow enqueue appear to take two hours, in the hourly schedule's row and on the local
    // clock.
    await fixture.database.pool.query(`
      create function be_slow() returns trigger language plpgsql as $$ begin
        update queue_schedules set last_due_at = last_due_at - interval '2 hours' where name = 'hourly';
        return new;
      end $$;
      create trigger be_slow before insert on queue_jobs for each row
        when (new.name = 'keyed') execute function be_slow()`);
    const now = performance.now.bind(performance);
    const wasSlow = () => fixture.spy.all("schedule.enqueued").some((e) => e.schedule === "slow");
    const clock = vi
      .spyOn(performance, "now")
      .mockImplementation(() => now() + (wasSlow() ? 7_200_000 : 0));
    onTestFinished(() => clock.mockRestore());
    const day = ({ dueAt }: { readonly dueAt: Date }) => ({ day: dueAt.toISOString() });
    await fixture.backdate("hourly", 0);
    for (const name of ["first", "slow"]) await fixture.backdate(name, 400 * 86_400);
    await fixture
      .create({
        first: yearly,
        hourly: { ...tick, cron: "0 * * * *" },
        slow: { ...yearly, job: "keyed", payload: day },
      })
      .start();
    // A scheduler that ignored the elapsed time would sleep for 30 s, and this wait would time out.
    await waitUntil(
      "the hourly schedule has enqueued",
      () => fixture.spy.all("schedule.enqueued").length >= 3,
    );
    expect(fixture.spy.all("schedule.enqueued").map(({ schedule }) => schedule)).toEqual([
      "first",
      "slow",
      "hourly",
    ]);
    // Each schedule committed in its own transaction.
    expect(await count("from (select distinct xmin::text from queue_jobs) as turns")).toBe(3);
    await fixture.clear();
    await fixture.database.pool.query("drop function be_slow cascade");
  });

  test("an uncommitted insert of a schedule row blocks only that schedule", async () => {
    await fixture.create({ tick }).start();
    await waitUntil("tick has its row", async () => (await count("from queue_schedules")) === 1);
    const client = await fixture.database.pool.connect();
    await client.query("begin");
    await client.query("insert into queue_schedules (name, last_due_at) values ('other', now())");
    const before = (await fixture.jobs()).length;
    await fixture.create({ another: tick, other: tick, tick, zeroth: tick }).start();
    expect(await fixture.spy.next("statement.errored")).toMatchObject({
      statement: "begin_schedules",
      error: { code: "55P03" },
    });
    await waitUntil(
      "tick keeps enqueueing",
      async () => (await fixture.jobs()).length > before + 2,
    );
    await waitUntil(
      "the other new schedules have rows",
      async () => (await count("from queue_schedules")) === 3,
    );
    await client.query("rollback");
    client.release();
    await waitUntil(
      "the blocked schedule has a row",
      async () => (await count("from queue_schedules")) === 4,
    );
  });

  test("reports an error and backs off if inserted schedule rows do not appear", async () => {
    await fixture.database.pool.query(`
      create function swallow() returns trigger language plpgsql as $$ begin return null; end $$;
      create trigger swallow before insert on queue_schedules for each row execute function swallow()`);
    await fixture.create({ tick }).start();
    expect(await fixture.spy.next("statement.errored")).toMatchObject({
      statement: "begin_schedules",
      error: { message: expect.stringContaining("schedule rows are missing") },
      retryInMs: expect.toSatisfy((ms: number) => ms >= 500),
    });
    expect(await count("from queue_jobs")).toBe(0);
    await fixture.database.pool.query("drop function swallow cascade");
    await waitUntil("a job is enqueued", async () => (await fixture.jobs()).length > 0);
  });

  test("reports once that a schedule's last due time is ahead of the database's clock", async () => {
    await fixture.backdate("tick", -86_400);
    // The second schedule makes the scheduler read the rows every second.
    await fixture.create({ tick, other: tick }).start();
    expect(await fixture.spy.next("schedule.errored")).toMatchObject({
      schedule: "tick",
      error: { message: expect.stringContaining("ahead of the database's clock") },
    });
    await waitUntil(
      "the scheduler has polled again",
      async () => (await fixture.jobs()).length >= 2,
    );
    expect(fixture.spy.all("schedule.errored")).toHaveLength(1);
  });

  test("enqueues with the database's lock_timeout if that is shorter than the scheduler's own", async () => {
    await fixture.backdate("held", 400 * 86_400);
    const name = fixture.database.name;
    await fixture.database.pool.query(`
      create function check_timeout() returns trigger language plpgsql as
        $$ begin assert current_setting('lock_timeout') = '40ms'; return new; end $$;
      create trigger check_timeout before insert on queue_jobs for each row
        when (new.payload <> '{}') execute function check_timeout()`);
    await fixture.database.pool.query(`alter database ${name} set lock_timeout = '40ms'`);
    const year = ({ dueAt }: { readonly dueAt: Date }) => ({ day: dueAt.toISOString() });
    const client = await fixture.database.pool.connect();
    await client.query("begin");
    const { rows } = await client.query<{ year: string }>(
      `select to_char(date_trunc('year', now() at time zone 'utc'), 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"') as year`,
    );
    // The scheduler's enqueue will block on this uncommitted job, which has the same idempotency
    // key.
    await client.query(
      `insert into queue_jobs (queue, name, payload, idempotency_key, available_at) values ('default', 'keyed', '{}', $1, now())`,
      [rows[0]?.year],
    );
    const start = fixture
      .create({ held: { job: "keyed", cron: "0 0 1 1 *", payload: year } })
      .start();
    expect(await fixture.spy.next("schedule.errored")).toMatchObject({ error: { code: "55P03" } });
    await client.query("rollback");
    client.release();
    await start;
    await fixture.database.pool.query(`alter database ${name} reset lock_timeout`);
    await fixture.clear();
    await fixture.database.pool.query("drop function check_timeout cascade");
  });
});
