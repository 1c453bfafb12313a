import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import type { JobFilter } from "../../../src/admin/index.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { admin, queue } from "../fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const cursorAt = (at: string) => ({
  status: "failed",
  after: JSON.stringify([["failed", null, null], 1, at, "default", 5]),
});

/** Follows the pagination cursor to the end, and returns the job ids of each page. */
async function listIdPages(filter: JobFilter): Promise<number[][]> {
  const pages: number[][] = [];
  let after: string | undefined;
  do {
    const page = await admin.listJobs(fixture.db, { ...filter, after });
    pages.push(page.jobs.map(({ id }) => id));
    after = page.next ?? undefined;
  } while (after !== undefined);
  return pages;
}

const insertFinished = (outcome: string, count: number, name = "watched") =>
  fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
     select 'default', $3, '{}', $1, $1, now() - (n / 2) * interval '1 microsecond' from generate_series(1, $2::int) as n
     returning id::int as id`,
    [outcome, count, name],
  );

describe("admin.listJobs", () => {
  test("sorts queued jobs by queue and then in claim order, across pages", async () => {
    const late = await queue.enqueueNow(fixture.db, "watched", {}, { delay: { minutes: 1 } });
    const mail = await queue.enqueueNow(fixture.db, "mail", {});
    const soon = await queue.enqueueNow(fixture.db, "report", { reportId: 1 });
    const first = await queue.enqueueNow(fixture.db, "watched", {}, { priority: 0 });
    const order = [first, soon, late, mail].map(({ id }) => id);
    expect((await listIdPages({ status: "queued" })).flat()).toEqual(order);
    expect((await listIdPages({ status: "queued", limit: 1 })).flat()).toEqual(order);
    expect((await listIdPages({ status: "queued", name: "watched" })).flat()).toEqual([
      first.id,
      late.id,
    ]);
    expect((await listIdPages({ status: "queued", queue: "mails" })).flat()).toEqual([mail.id]);
    expect((await listIdPages({ status: "running" })).flat()).toEqual([]);
  });

  test("lists failed jobs newest first, with microsecond precision", async () => {
    const failed = await insertFinished("failed", 25);
    await insertFinished("done", 3);
    const pages = await listIdPages({ status: "failed", limit: 10 });
    expect(pages.map((page) => page.length)).toEqual([10, 10, 5]);
    const ids = failed.map(({ id }) => id);
    // Jobs share a timestamp in pairs. Within a pair, the higher id comes first.
    const expected = ids.toSorted((a, b) => {
      const [nthOfA, nthOfB] = [ids.indexOf(a) + 1, ids.indexOf(b) + 1];
      return Math.trunc(nthOfA / 2) - Math.trunc(nthOfB / 2) || b - a;
    });
    expect(pages.flat()).toEqual(expected);
  });

  test.each([
    ["done", "uses an index to skip", [2]],
    ["failed", "uses an index to skip", [2]],
  ] as const)(
    "a name filter finds the only two matches among 45,000 %s jobs, and %s the rest",
    async (status, _, expected) => {
      await insertFinished(status, 45_000);
      await fixture.rows(
        "update queue_jobs set name = 'rare' where id = any(array(select id from queue_jobs order by finished_at limit 2))",
      );
      const pages = await listIdPages({ status, name: "rare" });
      expect(pages.map((page) => page.length)).toEqual(expected);
    },
  );

  test("lists jobs with infinite due times once each, clamping the time to the range of Date", async () => {
    for (const at of ["infinity", "-infinity", "0001-01-01"]) {
      await fixture.rows(
        "insert into queue_jobs (queue, name, payload, available_at) values ('default', 'watched', '{}', $1)",
        [at],
      );
    }
    const { jobs } = await admin.listJobs(fixture.db, { status: "queued" });
    expect(jobs.map(({ availableAt }) => Number(availableAt))).toEqual([
      -8.64e15,
      Date.parse("0001-01-01T00:00:00Z"),
      8.64e15,
    ]);
    expect((await listIdPages({ status: "queued", limit: 1 })).flat()).toEqual(
      jobs.map(({ id }) => id),
    );
  });

  test.each([
    "2262-04-11T23:47:16.854775Z",
    "9999-12-31T23:59:59.999999Z",
    "9000-01-01T00:00:00.001Z",
    "1969-12-31T23:59:59.999999Z",
    "0001-01-01 00:00:00.000001+00 BC",
    "4713-11-24 00:00:00+00 BC",
    "100000-02-29 12:00:00.000001+00",
    "294246-12-31 23:59:59.999999+00",
  ])(
    "pages through jobs all due at %s without duplicates, regardless of TimeZone and DateStyle",
    async (at) => {
      const rows = await fixture.rows<{ id: number }>(
        `insert into queue_jobs (queue, name, payload, available_at)
       select 'default', 'watched', '{}', $1::timestamptz from generate_series(1, 7) returning id::int as id`,
        [at],
      );
      const pool = new pg.Pool({
        connectionString: fixture.url,
        options: "-c timezone=Asia/Kathmandu -c datestyle=German",
      });
      const listedIds: number[] = [];
      let after: string | undefined;
      do {
        const page = await admin.listJobs(drizzle(pool), { status: "queued", limit: 3, after });
        listedIds.push(...page.jobs.map(({ id }) => id));
        after = listedIds.length > 7 ? undefined : (page.next ?? undefined);
      } while (after !== undefined);
      await pool.end();
      expect(listedIds).toEqual(rows.map(({ id }) => id));
    },
  );

  test.each<[string, object]>([
    ["an unknown option", { status: "failed", state: "x" }],
    ["a missing status", {}],
    ["an unknown status", { status: "dead" }],
    ["a limit of 0", { status: "failed", limit: 0 }],
    ["a limit of 1,001", { status: "failed", limit: 1_001 }],
    ["an empty name", { status: "failed", name: "" }],
    ["a queue that is not a string", { status: "failed", queue: 7 }],
    ["a malformed cursor", { status: "failed", after: "page 2" }],
    ["a cursor time outside PostgreSQL's range", cursorAt("-999999999999999999")],
    ["a cursor time with 20 digits", cursorAt("99999999999999999999")],
    [
      "a cursor whose id is not a safe integer",
      { status: "failed", after: '[["failed",null,null],9007199254740993,"0","default",5]' },
    ],
    [
      "a cursor from another list",
      { status: "failed", after: JSON.stringify([["done", null, null], 1, "0", "default", 5]) },
    ],
    [
      "a cursor that contains SQL",
      { status: "failed", after: '[1,"0\'; drop table queue_jobs","default",5]' },
    ],
  ])("rejects %s before sending any SQL", async (_, filter) => {
    const db = {
      execute: () => {
        throw new Error("It has sent SQL.");
      },
      selectDistinctOn: () => undefined,
    };
    await expect(admin.listJobs(db, filter as JobFilter)).rejects.toMatchObject({
      code: "INVALID_OPTION",
    });
  });
});

describe("admin.countJobs", () => {
  test("counts jobs in each state per queue and job name, and reports the oldest due time", async () => {
    await queue.enqueueNow(fixture.db, "watched", {});
    await queue.enqueueNow(fixture.db, "watched", {}, { priority: 0 });
    await queue.enqueueNow(fixture.db, "watched", {}, { delay: { minutes: 1 } });
    await queue.enqueueNow(fixture.db, "mail", {}, { runAt: new Date("2001-01-01T00:00:00Z") });
    await insertFinished("failed", 3, "mail");
    await insertFinished("done", 2);
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, attempts, lease_until)
       values ('default', 'report', '{}', 'running', 1, now() + interval '1 minute'),
         ('default', 'report', '{}', 'running', 1, now() - interval '1 minute')`,
    );
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, ordering_key, blockers, available_at)
       values ('default', 'report', '{}', 'a', 1, now()), ('default', 'report', '{}', 'a', 1, 'infinity')`,
    );
    const zeroCounts = {
      due: 0,
      oldestDueAt: null,
      scheduled: 0,
      blocked: 0,
      running: 0,
      lost: 0,
      oldestLostAt: null,
      failed: 0,
      unreadable: 0,
      limited: 0,
      isAtLeast: false,
      isPaused: false,
    };
    expect(await admin.countJobs(fixture.db)).toEqual([
      { ...zeroCounts, queue: "default", name: "mail", failed: 3 },
      {
        ...zeroCounts,
        queue: "default",
        name: "report",
        blocked: 2,
        running: 1,
        lost: 1,
        oldestLostAt: expect.any(Date),
      },
      {
        ...zeroCounts,
        queue: "default",
        name: "watched",
        due: 2,
        scheduled: 1,
        oldestDueAt: expect.any(Date),
      },
      {
        ...zeroCounts,
        queue: "mails",
        name: "mail",
        due: 1,
        oldestDueAt: new Date("2001-01-01T00:00:00Z"),
      },
    ]);
  });

  test("marks counts as lower bounds if there are more due jobs than it reads in one call", async () => {
    for (let nth = 0; nth < 5; nth += 1) await queue.enqueueNow(fixture.db, "watched", {});
    await queue.enqueueNow(fixture.db, "mail", {});
    const counts = await admin.countJobs(fixture.db, { limit: 3 });
    expect(
      counts.map(({ queue: queueName, due, isAtLeast }) => [queueName, due, isAtLeast]),
    ).toEqual([
      ["default", 3, true],
      ["mails", 1, false],
    ]);
  });

  test("marks counts as lower bounds if more jobs are blocked by ordering keys than it reads in one call", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, ordering_key, blockers)
       select 'default', 'report', '{}', 'a', 1 from generate_series(1, 3)`,
    );
    expect(await admin.countJobs(fixture.db, { limit: 3 })).toMatchObject([
      { name: "report", due: 0, blocked: 3, isAtLeast: true },
    ]);
  });

  test("marks counts as lower bounds if there are more failed jobs than it reads in one call", async () => {
    await queue.enqueueNow(fixture.db, "watched", {});
    await insertFinished("failed", 5, "mail");
    await admin.pauseQueue(fixture.db, "default");
    const counts = await admin.countJobs(fixture.db, { limit: 3 });
    expect(counts).toMatchObject([
      { name: "mail", failed: 3, isAtLeast: true, isPaused: true },
      { name: "watched", due: 1, isAtLeast: true, isPaused: true },
    ]);
    await admin.resumeQueue(fixture.db, "default");
    expect(await admin.countJobs(fixture.db, { limit: 6 })).toMatchObject([
      { name: "mail", failed: 5, isAtLeast: false, isPaused: false },
      { name: "watched", due: 1, isAtLeast: false, isPaused: false },
    ]);
  });

  test("returns no counts for an empty table", async () => {
    expect(await admin.countJobs(fixture.db)).toEqual([]);
  });
});

test.each<[written: unknown, read: object]>([
  ["on fire", { attempt: 0, at: "", name: "Error", message: "on fire" }],
  [
    { attempt: 2, at: "yesterday", message: { of: "paper" }, stack: 7 },
    { attempt: 2, at: "yesterday", name: "Error", message: '{"of":"paper"}', stack: "7" },
  ],
  [null, { attempt: 0, at: "", name: "Error", message: "" }],
])("getJob normalizes the malformed error history entry %j", async (written, read) => {
  const [job] = await insertFinished("failed", 1);
  await fixture.rows("update queue_jobs set error_history = $1", [JSON.stringify([written])]);
  const errors = (await admin.getJob(fixture.db, job?.id ?? 0))?.errors;
  expect(errors).toEqual([{ code: null, stack: null, ...read }]);
});
