import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { runCommand } from "../../cli/command-line.js";
import { browse } from "../../dashboard/fixture.js";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const ago = (seconds: number): string => `now() - interval '${seconds} seconds'`;
const due = (seconds: number, name = "report"): string =>
  `insert into queue_jobs (queue, name, payload, available_at) values ('default', '${name}', '{}', ${ago(seconds)})`;
const ran = (dueSeconds: number, ranSeconds: number, queue = "default"): string =>
  `insert into queue_jobs (queue, name, payload, status, outcome, created_at, available_at, started_at, finished_at)
   values ('${queue}', 'report', '{}', 'done', 'done', ${ago(dueSeconds)}, ${ago(dueSeconds)}, ${ago(ranSeconds)}, ${ago(ranSeconds)})`;
const hourlyDrain = (queue: string): readonly string[] =>
  [10_200, 6_600, 3_000].map((seconds) => ran(seconds + 3_500, seconds, queue));
/** More jobs than are read, so that only the latest gap between two calls is visible. */
const BUSY_DRAIN = [3_300, 1_500].map(
  (
    seconds,
  ) => `insert into queue_jobs (queue, name, payload, status, outcome, created_at, available_at, started_at, finished_at)
    select 'default', 'report', '{}', 'done', 'done', due_at, due_at, ran_at, ran_at from generate_series(1, 900) as n,
      lateral (select ${ago(seconds + 1_800)} + n * interval '2 s', ${ago(seconds)} + n * interval '1 ms') as times(due_at, ran_at)`,
);
const STATISTICS = `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  values (1, ${ago(70)}, 'default', 'report', 180, 0, 0, '{}', '{}')`;
const DEAD_WORKER = `insert into queue_workers (id, queues, names, poll_interval_ms, seen_at)
  values ('host:1:a', '{default}', '{report}', 1000, ${ago(40)})`;

test.each<[situation: string, statements: readonly string[], alarm: string | undefined]>([
  ["a job between two polls", [ran(2, 1), due(1)], undefined],
  ["the first job in an hour", [ran(3_601, 3_600), due(1)], undefined],
  ["the first job of its name", [ran(2, 1), due(1, "other")], undefined],
  ["a backlog that is moving", [ran(301, 2), ran(300, 1), due(299)], undefined],
  ["a job behind a backlog of another name", [ran(3_001, 1), due(3_000, "other")], undefined],
  ["a drain every ten minutes", [ran(1_101, 1_100), ran(1_090, 500), due(490)], undefined],
  ["done jobs that are deleted at once", [STATISTICS, due(1)], undefined],
  ["no sign of a worker", [due(1)], "No workers are running"],
  ["workers that stopped", [ran(91, 90), due(80)], "No workers are running"],
  [
    "a drain that is overdue",
    [ran(2_101, 2_100), ran(2_090, 1_500), due(1_490)],
    "No workers are running",
  ],
  ["an hourly drain", [...hourlyDrain("default"), due(2_900)], undefined],
  ["a busy drain every half hour", [...BUSY_DRAIN, due(1_400)], undefined],
  ["a drain's first job in a queue", [...hourlyDrain("other"), due(2_900)], undefined],
  [
    "a queue that a drain passes over",
    [...hourlyDrain("other"), due(3_100)],
    "No worker serves report",
  ],
  [
    "workers that stopped beside a drain of another queue",
    [...hourlyDrain("other"), ran(91, 90), due(80)],
    "No worker serves report",
  ],
  [
    "workers that stopped long after one outage",
    [ran(72_000, 72_000), ran(68_400, 64_800), due(80)],
    "No workers are running",
  ],
  [
    "workers that stopped soon after one outage",
    [ran(5_000, 5_000), ran(4_400, 800), due(700)],
    "No workers are running",
  ],
  ["a registered worker that died", [DEAD_WORKER, ran(39, 38), due(1)], "No workers are running"],
  ["a name that workers pass over", [ran(2, 1), due(80, "other")], "No worker serves other"],
])("the overview reports missing workers correctly, given %s", async (_, statements, alarm) => {
  await fixture.rows(statements.join(";"));
  const { text } = await browse(fixture).get();
  expect(/No workers are running|No worker serves \w+/.exec(text)?.[0]).toBe(alarm);
  expect(/default (\w+ )?no worker/.test(text)).toBe(alarm !== undefined);
});

test.skipIf(!hasPgBouncer())(
  "a worker behind PgBouncer raises no alarm until it is gone",
  async () => {
    const bouncer = await startPgBouncer(fixture.url, 4);
    const [driver] = DRIVERS;
    const app = driver?.open(bouncer.url);
    if (app === undefined) throw new Error("There is no driver.");
    const queue = createQueue({ jobs: { report: defineJob({ payload: z.unknown() }) } });
    const worker = createWorker({
      queue,
      db: app.db,
      pollInterval: { minutes: 1 },
      instrumentation: fixture.spy.listener,
      handlers: { report: () => undefined },
    });
    const run = (...args: string[]) => runCommand(args, { databaseUrl: fixture.url });
    try {
      await fixture.rows(due(0));
      await worker.start();
      await fixture.spy.next("job.done");
      await fixture.rows(`${due(0)}; ${due(-3_600, "other")}`);
      expect(await run("doctor")).toMatchObject({ code: 0 });
      expect((await run("status")).output).not.toMatch(/unserved|No workers are running/);
      expect((await browse(fixture).get()).text).toMatch(/Nothing is stuck.* Workers Active /);
      expect((await browse(fixture).get("/jobs?status=queued")).text).not.toContain(
        "No running worker",
      );
    } finally {
      await worker.stop();
      await app.close();
      await bouncer.stop();
    }
    await fixture.clear();
    await fixture.rows(`${ran(91, 90)}; ${due(80)}`);
    expect(await run("doctor")).toMatchObject({
      code: 1,
      output: expect.stringContaining("No workers are running"),
    });
    expect((await run("status")).output).toContain("unserved");
  },
);
