/** The `doctor` checks that query the database. `doctor.test.ts` has those that only decide. */
import { createQueue } from "drizzle-queue";
import { afterAll, afterEach, expect, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { FOREVER_MS } from "../../../src/define/retention.js";
import { checkAccess } from "../../../src/operator/doctor/check-access.js";
import { checkFailures } from "../../../src/operator/doctor/check-failures.js";
import { checkPruning } from "../../../src/operator/doctor/check-pruning.js";
import { runInProcess } from "../../cli/in-process.js";
import { openFixture } from "../../support/fixture.js";
import { dropRoles, uniqueRole } from "../../support/roles.js";

const { tables } = createQueue({ jobs: {} });
const fixture = await openFixture();
const context = { executor: drizzleExecutor(fixture.db), tables };
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Inserts finished jobs, each of which has its own error message if `error` contains `%s`. */
const insertJobs = (name: string, outcome: string, count: number, error: string | null = null) =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at, last_error)
     select 'default', $1, '{}', $2, $2, now(), format($4, chr(96 + n)) from generate_series(1, $3) as n`,
    [name, outcome, count, error],
  );

test("its commands accept a job name that starts with a dash", async () => {
  await insertJobs("-old", "failed", 5, "No ink.");
  const [finding] = await checkFailures(context);
  expect(finding?.remedy).toContain("drizzle-queue requeue --status failed --name=-old ");
});

test("reports a job name once five of its jobs, and at least half, have failed", async () => {
  await insertJobs("half", "failed", 5, "No ink.");
  await insertJobs("half", "done", 5);
  await insertJobs("few", "failed", 4, "No ink.");
  await insertJobs("minority", "failed", 5, "No ink.");
  await insertJobs("minority", "done", 6);
  expect(await checkFailures(context)).toMatchObject([
    {
      level: "warning",
      fact: 'Failed: 5 of the latest 10 jobs named "half" in queue "default". Most common error (5 times): No ink.',
    },
  ]);
});

test("shows the latest error if every job failed differently, and quotes the name in its commands", async () => {
  await insertJobs("send mail", "failed", 5, "No user named %s.");
  expect(await checkFailures(context)).toMatchObject([
    {
      fact: expect.stringContaining("Latest error: No user named e."),
      remedy: expect.stringMatching(/requeue --status failed --name ['"]send mail['"] --queue/),
    },
  ]);
});

const DAY_MS = 86_400_000;

interface PruningCase {
  readonly outcome?: string;
  readonly count?: number;
  readonly defaultDays?: number;
  readonly own?: { readonly ms: number; readonly isMinimum?: true };
  readonly idleDays?: number;
  readonly set?: string;
}

test.each<[string, boolean, PruningCase]>([
  ["expired done jobs", true, {}],
  ["expired failed jobs", true, { outcome: "failed" }],
  ["a shorter period of their own", true, { defaultDays: 30, own: { ms: 0 } }],
  ["only a few jobs", false, { count: 99 }],
  ["jobs that expired today", false, { defaultDays: 4.5 }],
  ["a longer period of their own", false, { own: { ms: 30 * DAY_MS } }],
  ["a removed period", false, { defaultDays: 30, own: { ms: 0, isMinimum: true } }],
  ["jobs that are kept forever", false, { defaultDays: FOREVER_MS / DAY_MS }],
  ["jobs from before done: 0", false, { defaultDays: 0 }],
  ["jobs that expired since the last drain", false, { idleDays: 4 }],
  ["held keys", false, { outcome: "failed", set: "holds_key = true, ordering_key = id" }],
  ["children", false, { set: "parent_id = 1" }],
  ["jobs that may await whenCancelled", false, { outcome: "cancelled" }],
])("with %s, the hint about pruning is shown: %s", async (_, isShown, options) => {
  const { outcome = "done", count = 100, defaultDays = 1, own, idleDays = 0, set } = options;
  await insertJobs("kept", outcome, 200);
  await insertJobs("send mail", outcome, count);
  await fixture.rows("update queue_jobs set finished_at = now() - interval '5 days'");
  if (set !== undefined) await fixture.rows(`update queue_jobs set ${set}`);
  expect(await checkPruning(context)).toEqual([]);
  const retention = {
    jobs: { [`${outcome} kept`]: { ms: FOREVER_MS }, [`${outcome} send mail`]: own },
    defaults: { [outcome]: { ms: defaultDays * DAY_MS, seenAtMs: Date.now() - idleDays * DAY_MS } },
  };
  await fixture.rows("insert into queue_limits (queue, retention) values ('', $1::text::jsonb)", [
    JSON.stringify(retention),
  ]);
  const fact = 'At least 100 finished jobs are more than a day past their retention: "send mail".';
  expect(await checkPruning(context)).toMatchObject(isShown ? [{ level: "hint", fact }] : []);
});

test("the check of pruning reads only a sample of the expired jobs", async () => {
  await insertJobs("old", "done", 10_000);
  const done = { ms: 1, seenAtMs: Date.now() + 2 * DAY_MS };
  await fixture.rows("insert into queue_limits (queue, retention) values ('', $1::text::jsonb)", [
    JSON.stringify({ defaults: { done } }),
  ]);
  await fixture.rows("analyze queue_jobs");
  let plan = "";
  const run = async ({ text }: { readonly text: string }): Promise<never[]> => {
    plan = JSON.stringify(await fixture.rows(`explain (analyze, costs off) ${text}`));
    return [];
  };
  await checkPruning({ ...context, executor: { run } });
  expect(Math.max(...[...plan.matchAll(/rows=(\d+)/g)].map(([, rows]) => Number(rows)))).toBe(200);
});

test("warns about a grant to PUBLIC, and suggests SQL that revokes it", async () => {
  await fixture.rows("grant select (payload) on queue_jobs to public");
  const findings = await checkAccess(context);
  expect(findings).toMatchObject([
    { level: "warning", check: "exposed", fact: expect.stringMatching(/^PUBLIC can .*queue_jobs/) },
  ]);
  await fixture.rows(findings[0]?.remedy.split("run: ")[1] ?? "");
  expect(await checkAccess(context)).toEqual([]);
});

test("checks access although an unrelated role is dropped meanwhile", async () => {
  const role = uniqueRole("temporary");
  await fixture.rows(`create role ${role}`);
  const findings = await fixture.db.transaction(
    async (tx) => {
      // This snapshot still lists the role after it has been dropped.
      await tx.execute("select 1");
      await dropRoles(role);
      return checkAccess({ executor: drizzleExecutor(tx), tables });
    },
    { isolationLevel: "repeatable read" },
  );
  expect(findings).toEqual([]);
});

test("names the schema and prefix of the tables if they are not where doctor looks", async () => {
  const { code, output } = await runInProcess(["doctor", "--json", "--prefix", "q_"], fixture.url);
  expect(code).toBe(1);
  expect(JSON.parse(output).findings[0]).toMatchObject({
    level: "error",
    remedy: expect.stringContaining("Pass --schema public --prefix queue_."),
  });
});
