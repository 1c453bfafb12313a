/** Commands learn a job's earlier names from what workers have stored. */
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DRIVERS } from "../../support/drivers.js";
import { forEveryJob, openFixture } from "../../support/fixture.js";
import { runInProcess } from "../in-process.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Maps each job's name to its earlier names. */
type Names = Readonly<Record<string, readonly string[]>>;
const RENAMED: Names = { mail: ["sendMail"], fax: [] };

function createApp(names: Names, db: AppDatabase["db"] | typeof fixture.db = fixture.db) {
  const define = (earlierNames: readonly string[]) =>
    defineJob({
      payload: z.string(),
      earlierNames,
      keepKey: { days: 1 },
      tags: () => ({ a: "b" }),
    });
  const jobs = Object.fromEntries(Object.entries(names).map(([name, old]) => [name, define(old)]));
  const queue = createQueue({ jobs });
  return { queue, db, handlers: forEveryJob(queue, () => undefined) };
}

const deploy = (names: Names): Promise<unknown> =>
  createDrain({ ...createApp(names), maxDuration: { minutes: 1 } }).now();

/** Stores one delayed job under each name, with the key "k". */
async function addJobs(status = "queued"): Promise<void> {
  const { queue, db } = createApp({ sendMail: [], fax: [] });
  for (const name of ["sendMail", "fax"])
    await queue.enqueueNow(db, name, "ada", { delay: { days: 1 }, idempotencyKey: "k" });
  if (status === "queued") return;
  await fixture.rows(
    "update queue_jobs set status = $1, outcome = $1, finished_at = now(), last_error = 'Error: no ink'",
    [status],
  );
}

const run = (line: string) => runInProcess(line.split(" "), fixture.url);

/** The stored names that a command's output mentions. */
const listNames = async (line: string): Promise<string[]> => [
  ...new Set((await run(line)).output.match(/sendMail|fax/g)),
];

test.each([
  ["queued", "cancel --include-scheduled"],
  ["queued", "cancel --include-scheduled --tag a=b"],
  ["queued", "cancel --key k"],
  ["queued", "run-now --include-scheduled"],
  ["queued", "reschedule --include-scheduled --delay 2h"],
  ["queued", "update --priority 0"],
  ["failed", "requeue"],
  ["failed", "requeue --key k"],
  ["done", "delete --yes"],
  ["done", "delete --key k"],
])("of the %s jobs, %s changes those under an earlier name", async (status, line) => {
  await deploy(RENAMED);
  await addJobs(status);
  const read = () => fixture.rows("select name, job::text as row from queue_jobs job order by id");
  const [renamed, other] = await read();
  expect(await run(`${line} --name mail`)).toMatchObject({ code: 0 });
  const after = await read();
  expect(after).not.toContainEqual(renamed);
  expect(after).toContainEqual(other);
});

test("commands that read find the jobs under an earlier name", async () => {
  await deploy(RENAMED);
  await addJobs("failed");
  for (const line of [
    "jobs --name mail",
    "jobs --name mail --tag a=b",
    "jobs --name mail --key k",
    "jobs --name mail --mentions ada",
    "job --name mail --key k",
    "failures --name mail",
    "journal --name mail",
    "journal --name mail --key k",
    "skip --name mail --dry-run",
  ])
    expect([line, await listNames(line)]).toEqual([line, ["sendMail"]]);
  await fixture.rows(
    "update queue_jobs set status = 'running', outcome = null, finished_at = null, available_at = now(), lease_until = now() + interval '1 hour'",
  );
  expect(await listNames("jobs --name mail --status running")).toEqual(["sendMail"]);
});

test("commands find a user schedule, which is stored under the original name", async () => {
  await deploy(RENAMED);
  const { queue, db } = createApp(RENAMED);
  await db.transaction((tx) => queue.schedule(tx, "mail", "", { key: "ada", cron: "@yearly" }));
  expect(await listNames("user-schedules --name mail")).toEqual(["sendMail"]);
  for (const verb of ["pause", "resume", "remove"])
    expect((await run(`${verb}-schedule mail --key ada`)).output).toBe(`mail: ${verb}d\n`);
});

test.each(DRIVERS)("a worker on $driver stores the names as it starts", async ({ open }) => {
  const { db, close } = open(fixture.url);
  const worker = createWorker(createApp(RENAMED, db));
  await worker.start();
  await worker.stop();
  await close();
  await addJobs();
  expect(await listNames("jobs --name mail")).toEqual(["sendMail"]);
});

test.each<[string, Names, string[]]>([
  ["a worker from before the rename", { sendMail: [] }, ["sendMail"]],
  ["another app on the same tables", { fax: [] }, ["sendMail"]],
  ["a release that reuses the old name", { mail: [], sendMail: [] }, []],
  ["a second rename", { email: ["sendMail", "mail"] }, []],
])("after %s, the name mail finds %j", async (_, later, expected) => {
  await deploy(RENAMED);
  await deploy(later);
  await addJobs();
  expect(await listNames("jobs --name mail")).toEqual(expected);
});

test("a worker whose definitions are already stored writes nothing", async () => {
  const readVersion = () => fixture.rows("select xmin::text from queue_limits where queue = ''");
  await deploy(RENAMED);
  const version = await readVersion();
  await deploy(RENAMED);
  expect(await readVersion()).toEqual(version);
});
