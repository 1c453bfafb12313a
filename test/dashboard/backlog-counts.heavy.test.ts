/** The counts of backlogs that are larger than the overview may read. */
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { drizzleExecutor } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { readQueueCounts } from "../../src/operator/diagnosis/queue-counts.js";
import { runInProcess } from "../cli/in-process.js";
import { DRIVERS } from "../support/drivers.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { openPageCountingSession } from "../support/pages-read.js";
import { runStatements, uniqueRole } from "../support/roles.js";
import { browse, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  // Stale statistics must not change a plan.
  await fixture.rows("alter table queue_jobs set (autovacuum_enabled = false)");
});
afterAll(() => fixture.close());

/** Inserts due jobs, oldest first. `queue` and `name` are SQL, in which `n` is the job's number. */
const insertDue = (jobs: number, queue: string, name = "'report'", dueIn = "-1 hour") =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, available_at)
     select ${queue}, ${name}, '{}', now() + '${dueIn}' from generate_series(1, ${jobs}) as n`,
  );

/** Leases the first or the last jobs of a queue, and returns their ids. */
async function lease(queue: string, jobs: number, end: "asc" | "desc", name = "report") {
  const rows = await fixture.rows<{ id: number }>(
    `update queue_jobs set status = 'running', lease_until = now() + '1 hour', started_at = now(), name = $2
     where id in (select id from queue_jobs where queue = $1 order by id ${end} limit ${jobs}) returning id::int`,
    [queue, name],
  );
  return rows.map(({ id }) => id);
}

const register = (names: string) =>
  fixture.rows(
    "insert into queue_workers (id, queues, names, poll_interval_ms) values ($1, '{default}', $1::text::text[], 1000)",
    [names],
  );

const getText = async (path = "") => (await browse(fixture).get(path)).text;

async function getStatus(...flags: string[]) {
  const { output } = await runInProcess(["status", "--json", ...flags], fixture.url);
  const { queues, counts } = JSON.parse(output);
  const byQueue = queues.map((each: { queue: string }) => [each.queue, each]);
  return Object.fromEntries([["counts", counts], ...byQueue]);
}

const exactly = (jobs: number) => ({ jobs, isAtLeast: false });

describe("with 300,000 due jobs in queues of different sizes", () => {
  beforeAll(async () => {
    await fixture.clear();
    await insertDue(220_000, "'default'", "case when n % 4 = 0 then 'mail' else 'report' end");
    await insertDue(60_000, "'middle'");
    await insertDue(19_990, "'small'");
    await insertDue(10, "'tiny'");
    await lease("default", 3, "asc");
    await lease("default", 2, "desc", "late");
  });

  test("every queue's total is exact, and so is a running job behind the backlog", async () => {
    const text = await getText();
    expect(text).toMatch(/Due 299,995 .* Running 5 /);
    for (const row of [
      /default .*?219,995 /,
      /middle .*?60,000 /,
      /small .*?19,990 /,
      /tiny .*?10 /,
    ])
      expect(text).toMatch(row);
    expect(await getText("/all-queues")).toMatch(/ late – 2 /);
    expect(text).toContain("299,995 jobs are waiting");
  });

  test("status has the same totals, and estimates the names in a field of their own", async () => {
    const status = await getStatus();
    expect(status["default"]).toMatchObject({ due: exactly(219_995), running: exactly(5) });
    const { due } = status["default"].names.find(({ name }: { name: string }) => name === "mail");
    expect(due.isAtLeast).toBe(true);
    expect(due.jobs).toBeLessThan(55_000);
    expect(Math.abs(due.estimate / 55_000 - 1)).toBeLessThan(0.1);
    const { output } = await runInProcess(["status"], fixture.url);
    expect(output).toMatch(/Queue "default" has 219,995 due and 5 running\./);
    expect(output).toMatch(/default +mail +about \d\d,000 /);
  });

  test("a lost job behind the backlog is not counted as due", async () => {
    const [id] = await lease("middle", 1, "desc");
    const set = (lease: string) =>
      fixture.rows(`update queue_jobs set lease_until = ${lease} where id = ${id}`);
    await set("now() - interval '5 minutes'");
    const [text, list] = [await getText(), await getText("/jobs?status=running&phase=lost")];
    await set("null, status = 'queued'");
    expect(text).toMatch(/Due 299,994 .* Running 5 1 lost/);
    expect(list).toContain(`#${id}`);
  });

  test("a role that is denied the payloads gets the counts, without estimates", async () => {
    const role = uniqueRole("columns");
    const [{ names } = {}] = await fixture.rows(
      "select string_agg(quote_ident(attname), ', ') as names from pg_attribute where attrelid = 'queue_jobs'::regclass and attnum > 0 and not attisdropped and attname not in ('payload', 'result', 'context')",
    );
    await fixture.rows(`
      create role ${role}; grant select on all tables in schema public to ${role};
      revoke select on queue_jobs from ${role}; grant select (${names}) on queue_jobs to ${role}`);
    const { text } = await fixture.db.transaction(async (db) => {
      await runStatements(db, `set local role ${role}`);
      return browse(fixture, { db }).get();
    });
    await fixture.rows(`drop owned by ${role}; drop role ${role}`);
    expect(text).toMatch(/Due 299,995 .* Running 5 /);
    expect(text).not.toContain("about");
  });

  test("status --limit still limits the counts by name", async () => {
    const { counts, middle } = await getStatus("--limit", "100");
    expect(counts).toContainEqual(
      expect.objectContaining({ queue: "middle", due: 100, isAtLeast: true }),
    );
    expect(middle.due).toEqual(exactly(60_000));
  });

  test("the lists behind the figures have the same numbers", async () => {
    const due = await browse(fixture).get("/jobs?status=queued&phase=due&queue=default");
    expect(due.text).toContain("219,995 in total");
    expect(due.body).toMatch(/Running <span>5<\/span>/);
    const running = await getText("/jobs?status=running&phase=leased");
    expect(running.match(/ (report|late) #\d+/g)).toHaveLength(5);
  });
});

describe("with more due jobs than are counted", () => {
  beforeAll(async () => {
    await fixture.clear();
    await insertDue(420_000, "'default'");
    await insertDue(9_000, "'small'");
  });
  afterEach(() =>
    fixture.rows(`
      update queue_jobs set status = 'queued', lease_until = null, name = 'report' where status = 'running';
      delete from queue_workers; delete from queue_limits`),
  );

  test("a large queue has an estimate and a true lower bound, and a small one is exact", async () => {
    const status = await getStatus();
    expect(status["small"].due).toEqual(exactly(9_000));
    expect(status["default"].due).toMatchObject({ isAtLeast: true });
    expect(status["default"].due.jobs).toBeGreaterThan(290_000);
    expect(status["default"].due.jobs).toBeLessThan(420_000);
    expect(Math.abs(status["default"].due.estimate / 420_000 - 1)).toBeLessThan(0.1);
  });

  test.for(DRIVERS)("the overview says 'about' on $driver", async ({ open }) => {
    const app = open(fixture.url);
    const { text } = await browse(fixture, { db: app.db }).get();
    await app.close();
    expect(text).toMatch(/Due about 4\d0,000 .* Running 0 Sch/);
    expect(text).toMatch(/About 4\d0,000 jobs are waiting/);
  });

  test("running jobs that lead their queue are exact", async () => {
    await register("{report}");
    await lease("default", 7, "asc");
    expect((await getStatus())["default"].running).toEqual(exactly(7));
  });

  test("a list of other jobs has the running ones beside it", async () => {
    await lease("default", 7, "asc");
    expect((await browse(fixture).get("/jobs?status=failed")).body).toMatch(
      /Running <span>7<\/span>/,
    );
  });

  test("running jobs are a lower bound if a worker skips the names that lead", async () => {
    await Promise.all([register("{report}"), register("{late}")]);
    await lease("default", 7, "asc");
    await lease("default", 2, "desc", "late");
    expect((await getStatus())["default"].running).toEqual({ jobs: 7, isAtLeast: true });
  });

  test("running jobs under perKey are exact, wherever they are", async () => {
    await register("{late}");
    const ids = await lease("default", 4, "desc", "late");
    await fixture.rows(
      "insert into queue_limits (queue, max_per_key, running) values ('default', 2, $1)",
      [JSON.stringify([...ids, 1])],
    );
    expect((await getStatus())["default"].running).toEqual(exactly(4));
  });
});

test("a sample of too few pages supports no estimate", async () => {
  await fixture.clear();
  await insertDue(
    40_000,
    "'default'",
    "case when n between 29000 and 31000 then 'rare' else 'report' end",
  );
  const { names } = (await getStatus())["default"];
  expect(names).toContainEqual(
    expect.objectContaining({ name: "rare", due: { jobs: 1_002, isAtLeast: true } }),
  );
});

test("20 queues of 4,000 jobs are read whole, so that an unserved name shows", async () => {
  await fixture.clear();
  await insertDue(80_000, "case when n % 20 = 0 then 'default' else 'q' || n % 20 end");
  await insertDue(9, "'default'", "'orphan'");
  await register("{report}");
  expect(await getText()).toMatch(/Due 80,009 /);
  const { counts } = await readQueueCounts(drizzleExecutor(fixture.db), tableNames());
  expect(counts).toContainEqual(expect.objectContaining({ name: "orphan", due: 9 }));
});

test("due jobs that release 0.2.0 hid from the index are a lower bound", async () => {
  await fixture.clear();
  await fixture.rows(`
    insert into queue_jobs (queue, name, payload, limit_key, available_at)
    select 'default', 'report', '{}', 'acme', now() - interval '1 hour' + interval '${5 * 876_576} hours' from generate_series(1, 31000)`);
  expect((await getStatus())["default"].due).toMatchObject({ isAtLeast: true });
});

test("100 queues have exact totals, although only a part of their rows is read", async () => {
  await fixture.clear();
  await insertDue(400_000, "'q' || n % 100");
  await insertDue(400_000, "'q' || n % 100", "'report'", "1 day");
  // Vacuum marks a page as visible only once its commits are on disk.
  await fixture.rows("checkpoint");
  await fixture.rows("vacuum queue_jobs");
  const session = openPageCountingSession(fixture);
  let text = "";
  const pages = await session.countPagesRead(async () => {
    ({ text } = await browse(fixture, { db: session.db }).get());
  });
  await session.close();
  expect(text).toMatch(/Due 400,000 .* Running 0 Scheduled about 400,000 /);
  // The queues are interleaved, so each row is on another page than the one before it.
  expect(pages).toBeLessThan(250_000);
});

test("status reads no done jobs to count the failed ones", async () => {
  await fixture.clear();
  await fixture.rows(`
    insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
    select 'default', 'report', '{}', outcome, outcome, now() - '2 days'::interval + n * '1 ms'::interval
    from generate_series(1, 100000) as n, lateral (select case when n > 99900 then 'failed' else 'done' end as outcome) as job;
    analyze queue_jobs`);
  const session = openPageCountingSession(fixture);
  const count = () => createAdmin({ queue }).countJobs(session.db, { failedLimit: 1_000_000 });
  const pages = await session.countPagesRead(count);
  await session.close();
  expect(pages).toBeLessThan(110);
});
