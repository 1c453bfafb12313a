import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { drizzleExecutor, type Executor } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { toNextDue } from "../../src/engine/next-due.js";
import {
  createNextDueQuery,
  type DueQueryDepth,
  type NextDueOptions,
} from "../../src/worker/find-next-due.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { createCompleteDueQuery, DUE_OPTIONS } from "../support/worker-statements.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const queryNextDue = (overrides: Partial<NextDueOptions> = {}, kind: DueQueryDepth = "full") =>
  createNextDueQuery(tableNames(), {
    queues: ["default", "mails"],
    names: ["note"],
    limits: [],
    usesKeyHoldOrSequence: true,
    hasMessages: true,
    ...overrides,
  })(drizzleExecutor(fixture.db), kind);

/** Returns the seconds until the next job is due: 0 if it is due now, or null if there is none. */
const secondsUntilDue = async (overrides: Partial<NextDueOptions> = {}): Promise<number | null> => {
  const { nowMs, jobsMs } = await queryNextDue(overrides);
  return jobsMs === null ? null : Math.round((jobsMs - nowMs) / 1_000);
};

/** Inserts `count` jobs. `columns` maps column names to SQL expressions. */
const insert = (columns: Readonly<Record<string, string>> = {}, count = 1) => {
  const row = { queue: "'default'", name: "'note'", payload: "'{}'", ...columns };
  return fixture.rows(
    `insert into queue_jobs (${Object.keys(row).join(", ")})
     select ${Object.values(row).join(", ")} from generate_series(1, ${count}) as n`,
  );
};

const IN_ONE_MINUTE_SQL = "now() + interval '1 minute'";

test("reports no due work for an empty table", async () => {
  expect(await queryNextDue()).toEqual({
    nowMs: expect.any(Number),
    jobsMs: null,
    laterMs: null,
    tasks: [],
    dueQueues: [],
    dueIds: [],
    idleTasks: ["unblock", "wake waiting jobs", "convert old rows"],
    isPartial: false,
    schedules: 0,
    schedulesMs: null,
  });
});

test("the estimated cost is too low for JIT compilation, however many queues are served", async () => {
  await insert({ queue: "'queue ' || n % 10" }, 2_000);
  await fixture.rows("analyze queue_jobs");
  const costs: number[] = [];
  const run: Executor["run"] = async ({ text, values }) => {
    const [row] = await fixture.rows(`explain (format json) ${text}`, [...values]);
    costs.push(row?.["QUERY PLAN"][0].Plan["Total Cost"]);
    return fixture.rows(text, [...values]);
  };
  const queues = Array.from({ length: 200 }, (_, n) => `queue ${n}`);
  await createCompleteDueQuery({ ...DUE_OPTIONS, queues })({ run }, "full");
  expect(costs[0]).toBeLessThan(100);
});

test("rounding a due time to milliseconds does not change whether it is due", () => {
  const found = {
    now: 1.0005,
    first: 1.0005,
    later: 1.000502,
    schedules: [0, null, null],
  } as const;
  expect(
    toNextDue({ ...found, needs: [], due: null, ids: null, work: null }, [], () => false),
  ).toMatchObject({
    nowMs: 1_000,
    jobsMs: 1_000,
    laterMs: 1_001,
  });
});

test.each<[string, Readonly<Record<string, string>>, number | null]>([
  ["a job is due now", {}, 0],
  ["a job has been due for ever", { available_at: "'-infinity'" }, 0],
  ["a job is due in a minute", { available_at: IN_ONE_MINUTE_SQL }, 60],
  ["a job with another priority", { available_at: IN_ONE_MINUTE_SQL, priority: "9" }, 60],
  [
    "a job in another queue that is served",
    { available_at: IN_ONE_MINUTE_SQL, queue: "'mails'" },
    60,
  ],
  ["a job in a queue that is not served", { queue: "'others'" }, null],
  ["a job with a name that is not served", { name: "'other'" }, null],
  ["a job that was postponed indefinitely", { available_at: "'infinity'" }, null],
  [
    "a job is due in a thousand years",
    { available_at: "now() + interval '8760000 hours'" },
    31_536_000_000,
  ],
  ["a job is due beyond the range of Date", { available_at: "'290000-01-01'" }, null],
  ["a job that runs elsewhere", { status: "'running'", lease_until: IN_ONE_MINUTE_SQL }, 60],
  ["a job whose lease has run out", { status: "'running'", lease_until: "now()" }, 0],
  ["a job that has ended", { status: "'done'", outcome: "'done'", finished_at: "now()" }, null],
])("computes when a worker next has work, given %s", async (_, columns, seconds) => {
  await insert(columns);
  expect(await secondsUntilDue()).toBe(seconds);
});

test("the query for a worker's next due time ignores paused queues", async () => {
  await insert();
  await insert({ queue: "'mails'", available_at: IN_ONE_MINUTE_SQL });
  await fixture.rows("insert into queue_controls (queue, paused_at) values ('default', now())");
  expect(await secondsUntilDue()).toBe(60);
});

describe("many queued jobs that the worker has no handler for", () => {
  test("finds the exact next due time despite 100 overdue jobs that the worker cannot handle", async () => {
    await insert({ name: "'other'", available_at: "now() - interval '1 hour'" }, 100);
    expect(await secondsUntilDue()).toBe(null);
    await insert({ available_at: "now() + interval '2 minutes'" });
    expect(await secondsUntilDue()).toBe(120);
    await insert({ status: "'running'", lease_until: IN_ONE_MINUTE_SQL });
    expect(await secondsUntilDue()).toBe(60);
    await insert();
    expect(await secondsUntilDue()).toBe(0);
  });

  test("the worker plans an early wake-up rather than read past 100 jobs that it has no handler for", async () => {
    await insert({ name: "'other'", available_at: "now() + n * interval '1 second'" }, 150);
    await insert({ available_at: "now() + interval '120 seconds'" });
    expect(await secondsUntilDue()).toBe(100);
  });
});

test("reports the due time of a delayed job even while another job is due now", async () => {
  await insert();
  await insert({ available_at: IN_ONE_MINUTE_SQL });
  const { nowMs, jobsMs, laterMs } = await queryNextDue();
  expect([jobsMs, Math.round(((laterMs ?? 0) - nowMs) / 1_000)]).toEqual([nowMs, 60]);
});

describe("an ordering key with a blocked job", () => {
  const blocked = { ordering_key: "'a'", blockers: "1" };

  test("reports work as due now if every job of the key is blocked, since one must be unblocked", async () => {
    await insert({ ...blocked, name: "'other'", queue: "'others'" });
    expect([await secondsUntilDue(), (await queryNextDue()).tasks]).toEqual([0, ["unblock"]]);
    await insert({ ordering_key: "'a'", queue: "'others'" });
    expect([await secondsUntilDue(), (await queryNextDue()).tasks]).toEqual([null, []]);
  });

  test("reports nothing due while a failed job deliberately blocks the later jobs of its ordering key", async () => {
    await insert(blocked);
    const failed = { status: "'failed'", outcome: "'failed'", finished_at: "now()" };
    await insert({ ...failed, ordering_key: "'a'", holds_key: "true" });
    expect([
      await secondsUntilDue(),
      await secondsUntilDue({ usesKeyHoldOrSequence: false }),
    ]).toEqual([null, 0]);
  });

  test("the query for due work marks its result as incomplete if it checked only some ordering keys", async () => {
    await insert({ ordering_key: "n::text", available_at: IN_ONE_MINUTE_SQL }, 60);
    await insert({ ordering_key: "n::text", blockers: "1" }, 60);
    await insert(blocked);
    expect(await queryNextDue({}, "quick")).toMatchObject({ tasks: [], isPartial: true });
    expect(await queryNextDue()).toMatchObject({ tasks: ["unblock"], isPartial: false });
  });
});

test.each<[string, string, string, number | null]>([
  ["has no timeout", "'infinity'", "null", 0],
  ["times out in a minute", IN_ONE_MINUTE_SQL, IN_ONE_MINUTE_SQL, 0],
  ["belongs to a job that was snoozed", IN_ONE_MINUTE_SQL, "null", 60],
])(
  "computes when to wake a parent whose children were deleted, if its wait %s",
  async (_, jobDueAt, stepDueAt, seconds) => {
    await fixture.rows(
      `with job as (
       insert into queue_jobs (queue, name, payload, available_at) values ('default', 'note', '{}', ${jobDueAt}) returning id
     ) insert into queue_steps (job_id, kind, name, children, due_at)
       select id, 'jobs', 'a', '{"name": "note", "count": 1, "ids": "{0}"}', ${stepDueAt} from job`,
    );
    expect(await secondsUntilDue()).toBe(seconds);
  },
);

describe("a job with a limit key", () => {
  const keyed = (key: string) => ({
    fair_key: `'${key}'`,
    line_checked_at: "now()",
  });
  const limits = [{ queue: "default", running: 10, starts: null, perMs: null, perKey: 1 }];

  test("is due if its key is under its limit, even if many jobs wait for another key", async () => {
    await insert({ ...keyed("a"), status: "'running'", lease_until: IN_ONE_MINUTE_SQL });
    await fixture.rows(
      "insert into queue_limits (queue, running) select 'default', jsonb_agg(id) from queue_jobs",
    );
    await insert(keyed("a"), 150);
    expect(await secondsUntilDue({ limits })).toBe(60);
    await insert(keyed("b"));
    expect(await secondsUntilDue({ limits })).toBe(0);
  });

  test("does not count as due unless its queue has a per-key limit", async () => {
    await insert(keyed("a"));
    expect(await secondsUntilDue()).toBe(null);
    await fixture.rows("insert into queue_limits (queue, max_per_key) values ('default', 1)");
    expect(await secondsUntilDue()).toBe(0);
  });
});

test("an undelivered message counts as work to do only if some job has stored a step", async () => {
  await fixture.rows("insert into queue_messages (name, key, value) values ('approved', 'a', '1')");
  expect(await secondsUntilDue()).toBe(null);
  await fixture.rows("insert into queue_steps (job_id, kind, name) values (1, 'step', 'a')");
  expect(await secondsUntilDue()).toBe(0);
  await fixture.rows("update queue_messages set delivered_at = now()");
  expect(await secondsUntilDue()).toBe(null);
});

describe("a queue with a limit", () => {
  const noLimits = { running: null, starts: null, perMs: null };
  const micros = (at: string) => `(extract(epoch from ${at}) * 1000000)::bigint`;

  test("at the concurrency limit, the next job is due when a lease expires", async () => {
    await insert({ status: "'running'", lease_until: "now() + interval '20 seconds'" });
    await insert();
    await fixture.rows(
      "insert into queue_limits (queue, running) select 'default', jsonb_agg(id) from queue_jobs where status = 'running'",
    );
    expect(await secondsUntilDue({ limits: [{ ...noLimits, queue: "default", running: 1 }] })).toBe(
      20,
    );
    expect(await secondsUntilDue({ limits: [{ ...noLimits, queue: "default", running: 2 }] })).toBe(
      0,
    );
  });

  test("at the rate limit, the next job is due when an earlier start leaves the window", async () => {
    await insert();
    await fixture.rows(
      `insert into queue_limits (queue, starts) select 'default', jsonb_agg(${micros("now() - n * interval '10 seconds'")}) from generate_series(1, 3) as n`,
    );
    const secondsAtRate = (starts: number) =>
      secondsUntilDue({ limits: [{ ...noLimits, queue: "default", starts, perMs: 60_000 }] });
    expect([await secondsAtRate(2), await secondsAtRate(3), await secondsAtRate(4)]).toEqual([
      40, 30, 0,
    ]);
  });

  test("the rate limit ignores job start times that lie in the future after a clock change", async () => {
    await insert();
    await fixture.rows(
      `insert into queue_limits (queue, starts) values ('default', jsonb_build_array(${micros("now() + interval '1 day'")}))`,
    );
    expect(
      await secondsUntilDue({
        limits: [{ ...noLimits, queue: "default", starts: 1, perMs: 1_000 }],
      }),
    ).toBe(0);
  });
});

test("returns the number of stored schedules and the next due time of an unpaused one", async () => {
  await fixture.rows(
    `insert into queue_schedules (name, last_due_at, next_due_at, paused_at) values
       ('a', now(), now() + interval '1 hour', null), ('b', now(), now(), now()), ('c', now(), null, null), ('other', now(), now(), null)`,
  );
  const hourly = { cron: "0 * * * *" };
  const { nowMs, schedules, schedulesMs } = await queryNextDue({
    schedules: { a: hourly, b: hourly, c: { ...hourly, endAt: new Date(0) }, new: hourly },
  });
  expect(schedules).toBe(3);
  expect(Math.round(((schedulesMs ?? 0) - nowMs) / 1_000)).toBe(3_600);
});
