// The dumps of 0.2.0 and 0.3.0 have groups of jobs for these tests. Their notes list the ids.
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { afterEach, describe, expect, test, vi } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { convertLegacyRows, countLegacyRows } from "../../../src/features/legacy-rows/sql.js";
import { runDoctorChecks } from "../../../src/operator/doctor/run-checks.js";
import type { ReleasedTables } from "../released-tables.js";
import { app, createHandlers } from "./legacy-app.js";
import { openDump } from "./load-dump.js";

vi.setConfig({ testTimeout: 120_000 });

const DAY_MS = 86_400_000;
const WAITS = ["sleep", "message", "children", "retry", "snooze"] as const;
const { tables } = app;
const admin = createAdmin({ queue: app });

let database: ReleasedTables;
let log: string[];
afterEach(() => database.drop());

/** Opens a dump, deletes all jobs but one group and their children, and returns the group's ids. */
async function openGroup(group: string, version: "0.2.0" | "0.3.0" = "0.2.0") {
  const opened = await openDump<Record<string, readonly number[]>>(version, "legacy rows");
  const ids = opened.notes[group] ?? [];
  database = opened;
  log = [];
  await database.pool.query(
    `delete from queue_jobs where id <> all($1) and id not in (
      select unnest((children ->> 'ids')::bigint[]) from queue_steps where job_id = any($1)
    )`,
    [ids],
  );
  expect(ids).not.toEqual([]);
  return ids;
}

const queryRows = async (query: string) => (await database.pool.query(query)).rows;
const countOld = () => countLegacyRows(drizzleExecutor(database.db), tables);
const drain = () => drainJobs({ queue: app, db: database.db, handlers: createHandlers(log) });
const toDays = (dueAt: unknown): number => Math.round((Number(dueAt) - Date.now()) / DAY_MS);

/** A retry is recognised by the text of a time, so this needs the time zone of the dump's writer. */
const convert = () =>
  database.db.transaction(async (tx) => {
    await tx.execute("set local time zone 'UTC'");
    return convertLegacyRows(drizzleExecutor(tx), tables);
  });

describe("a far-future runAt", () => {
  const YEARS = [2099, 2110, 2120, 2239, 2250, 2320, 2450, 2520, 2639, 2640, 9999];
  const dateOf = (year: number): string => `${year}-06-01T00:00:00.000Z`;
  const dueYears = async (name: string) =>
    (
      await queryRows(
        `select available_at as at from queue_jobs where name = '${name}' order by payload ->> 'key'`,
      )
    ).map(({ at }) => at.toISOString());
  const shownYears = async (name: string) => {
    const { jobs } = await admin.listJobs(database.db, { status: "queued", name });
    return jobs.map(({ availableAt }) => availableAt.toISOString()).sort();
  };

  test("is shown alike before and after its row is converted", async () => {
    await openGroup("due in distant years");
    // 0.2.0 clamped the due time of jobs with a limit key.
    const clamped = YEARS.map((year) => (year < 2139 ? dateOf(year) : "2139-01-01T00:00:00.000Z"));
    const expected = [YEARS.map(dateOf), clamped];
    expect([await shownYears("dated"), await shownYears("datedFair")]).toEqual(expected);
    expect(await convert()).toMatchObject({ rows: 8 + YEARS.length });
    expect(await convert()).toMatchObject({ rows: 0 });
    expect([await dueYears("dated"), await dueYears("datedFair")]).toEqual(expected);
    expect([await shownYears("dated"), await shownYears("datedFair")]).toEqual(expected);
  });

  test("of a child is kept, and the child does not run early", async () => {
    await openGroup("with children due in distant years");
    // From 2540 on, 0.2.0 stored the time of a child beyond the years that are converted.
    const years = YEARS.filter((year) => year < 2540);
    await drain();
    expect(await countOld()).toBe(0);
    expect(await dueYears("dated")).toEqual(years.map(dateOf));
    expect(log).toEqual([]);
  });

  test("of a child that the source enqueues is not mistaken for a shifted one", async () => {
    await openGroup("due");
    for (const key of YEARS.map(dateOf)) await app.enqueueNow(database.db, "datedParent", { key });
    await drain();
    expect(await countOld()).toBe(0);
    expect(await dueYears("dated")).toEqual(YEARS.map(dateOf));
    expect(log).toEqual(["fair a 0", "fair a 1"]);
  });

  test("of 0.3.0 is gone if 0.2.0 called runNow, but not if it only rewrote the row", async () => {
    const [rewritten = 0] = await openGroup("due in distant years", "0.3.0");
    expect(await countOld()).toBeGreaterThan(0);
    await drain();
    expect(log.sort()).toEqual(["fair a 2600", "solo a 2200", "solo a 2400"]);
    expect(await admin.getJob(database.db, rewritten)).toMatchObject({
      status: "queued",
      availableAt: new Date("2320-06-01Z"),
    });
  });
});

describe("a durable function with a limit key", () => {
  test.for([
    ["0.2.0", { rows: 7, open: 6 }],
    // Here 0.3.0 enqueued the jobs, which have a stale `waits_for`, and 0.2.0 ran them.
    ["0.3.0", { rows: 6, open: 6 }],
  ] as const)(
    "in the dump of %s gets its due time and wait reason, and is reported alike",
    async ([version, converted]) => {
      const ids = await openGroup("waiting", version);
      const shown = async () =>
        (await Promise.all(ids.map((id) => admin.getJob(database.db, id)))).map((job) => [
          job?.availableAt,
          job?.limitKey,
        ]);
      const before = await shown();
      expect(await convert()).toEqual(converted);
      expect(await shown()).toEqual(before);
      const stored = await queryRows(`
        select fair_key as key, waits_for, available_at = 'infinity' as is_endless,
          round(date_part('epoch', least(available_at, now() + interval '9 days') - now()) / 86400) as days
        from queue_jobs where name = 'durable' and status = 'queued' order by id`);
      expect(stored).toEqual(
        WAITS.map((key) => ({
          key,
          waits_for: key,
          days: key === "children" ? 9 : 1,
          is_endless: key === "children",
        })),
      );
    },
  );

  const REMAINING_WORK = [
    ...["sleep", "message", "children", "fail"].map((key) => `last ${key}`),
    "solo children 0",
    "mended",
  ].sort();

  test("repeats no step if 0.2.0 woke it", async () => {
    await openGroup("woken");
    log.push("mended");
    await drain();
    expect(log.sort()).toEqual(REMAINING_WORK);
  });

  test("repeats no step if the source wakes it", async () => {
    const [sleep = 0, , children = 0, , , fail = 0] = await openGroup("waiting");
    const { db } = database;
    log.push("mended");
    expect(await admin.requeue(db, fail)).toBe("requeued");
    expect(await admin.runNow(db, sleep)).toBe("due");
    await admin.runNowMany(db, await admin.listOpenChildren(db, [children]));
    await db.transaction((tx) => app.send(tx, "wake", "0", "now"));
    await drain();
    expect(log.sort()).toEqual(REMAINING_WORK);
  });

  test("retries a step whose caught error 0.2.0 did not store, but not its fallback", async () => {
    const ids = await openGroup("fallen back");
    for (let day = 1; day <= 13; day += 1) {
      await admin.runNowMany(database.db, ids);
      await drain();
    }
    expect(log).toEqual([...Array(10).fill("card"), "last falls back"]);
  });

  test("leaves its child's due time as it is when it is requeued from the start", async () => {
    const [parent = 0] = await openGroup("with a keyed child");
    await admin.cancel(database.db, parent);
    expect(await admin.requeue(database.db, parent, { fromStart: true })).toBe("requeued");
    await convert();
    const rows = await queryRows("select available_at as at from queue_jobs where name = 'solo'");
    expect(rows.map(({ at }) => toDays(at))).toEqual([1]);
  });
});

describe("an enqueue behind an unconverted job", () => {
  test("replaces the payload of a debounced job, which runs once", async () => {
    const [id = 0] = await openGroup("debounced");
    const { db } = database;
    // `maxDelay` counts from here, and this job has no step keys that depend on it.
    await queryRows("update queue_jobs set created_at = now()");
    expect(await app.enqueueNow(db, "merged", { n: 2 })).toMatchObject({ id });
    await drain();
    const job = await admin.getJob(db, id);
    expect(job).toMatchObject({ status: "queued", limitKey: "a" });
    expect(toDays(job?.availableAt)).toBe(1);
    await app.enqueueNow(db, "merged", { n: 3 }, { delay: { seconds: 0 } });
    await drain();
    expect(log).toEqual(["merged a 3"]);
  });

  test("keeps the order of an ordering key whose first job is cancelled", async () => {
    const [head = 0] = await openGroup("ordered");
    const { db } = database;
    for (const n of [3, 4]) await app.enqueueNow(db, "inOrder", { n });
    await admin.cancel(db, head);
    await drain();
    await admin.requeue(db, head);
    await drain();
    expect(log).toEqual([1, 2, 3, 4, 0].map((n) => `inOrder a ${n}`));
  });
});

describe("the conversion", () => {
  const createOwnDrain = () =>
    createDrain({
      queue: app,
      db: database.db,
      handlers: createHandlers(log),
      maxDuration: { minutes: 1 },
      instrumentation: [],
    });
  const findings = async () =>
    (await runDoctorChecks(database.db, { tables, isPooled: false })).findings.filter(
      ({ check }) => check === "old_rows",
    );

  test("takes 1,000 rows at a time, starting with unfinished jobs", async () => {
    await openGroup("three cancelled and one delayed");
    await queryRows(`insert into queue_jobs (queue, name, payload, limit_key, available_at)
      select queue, name, payload, limit_key, available_at
      from queue_jobs, generate_series(2, 2100) where status = 'queued'`);
    expect(await convert()).toEqual({ rows: 1_000, open: 1_000 });
    expect(await findings()).toMatchObject([
      { level: "hint", fact: expect.stringContaining(": 1103.") },
    ]);
    const { nextDueAt } = await createOwnDrain().now();
    expect(await findings()).toEqual([]);
    expect(toDays(nextDueAt)).toBe(1);
  });

  test("neither waits for a locked row nor changes a running job's lease", async () => {
    const [leased, locked] = await openGroup("due");
    const [{ until }] =
      await queryRows(`update queue_jobs set status = 'running', attempts = 1, lease_version = 1, started_at = now(),
      lease_until = date_trunc('second', now()) + interval '1 hour' where id = ${leased} returning lease_until as until`);
    await database.db.transaction(async (tx) => {
      await tx.execute(`select from queue_jobs where id = ${locked} for update`);
      expect(await convert()).toMatchObject({ rows: 1 });
    });
    const ownDrain = createOwnDrain();
    expect(await ownDrain.now()).toMatchObject({ done: 1, nextDueAt: until });
    expect(await countOld()).toBe(0);
    await queryRows("update queue_jobs set lease_until = now() where lease_until is not null");
    expect(await ownDrain.now()).toMatchObject({ done: 1, nextDueAt: null });
  });
});
