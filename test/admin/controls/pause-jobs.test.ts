import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { workerRegistry } from "../../../src/engine/listen/sql.js";
import { runInProcess } from "../../cli/in-process.js";
import { browse, hiddenFields } from "../../dashboard/fixture.js";
import {
  createGate,
  forEveryJob,
  openFixture,
  waitUntilRegistered,
} from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.string();
const queue = createQueue({
  jobs: {
    mail: defineJob({ payload, earlierNames: ["letter"], tags: (user) => ({ user }) }),
    report: defineJob({ payload }),
    code: defineJob({ payload, startWithin: { minutes: 5 } }),
    order: defineJob({ payload, finishWithin: { minutes: 5 } }),
    draft: defineJob({ payload, orderingKey: () => "key" }),
    publish: defineJob({ payload, orderingKey: () => "key" }),
    call: defineJob({ payload, queue: "limited" }),
    sync: defineJob({ payload, queue: "fair", limitKey: (customer) => customer }),
  },
  limits: { limited: { running: 2 }, fair: { perKey: { running: 2 } } },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
const ran: string[] = [];
afterEach(async () => {
  ran.length = 0;
  await fixture.clear();
});
afterAll(() => fixture.close());

const handlers = forEveryJob(queue, (run: { payload: string }) => void ran.push(run.payload));
const app = { queue, db, handlers };
const createTestDrain = () => createDrain({ ...app, maxDuration: { minutes: 1 } });

/** Inserts jobs that have been due for an hour, so that only a full scan finds them again. */
async function insert(name: string, columns: Record<string, string> = {}, count = 1) {
  const hourAgo = "now() - interval '1 hour'";
  const base = { queue: "'default'", name: `'${name}'`, payload: `'"${name}"'` };
  const all = { ...base, available_at: hourAgo, created_at: hourAgo, ...columns };
  const rows = await fixture.rows<{ id: number }>(`
    insert into queue_jobs (${Object.keys(all).join()})
    select ${Object.values(all).join()} from generate_series(1, ${count}) returning id::int`);
  return Number(rows[0]?.id);
}

const countLeased = async (name: string): Promise<number> =>
  (await fixture.rows("select from queue_jobs where name = $1 and lease_version > 0", [name]))
    .length;

const LOST = { status: "'running'", attempts: "1", lease_until: "now() - interval '1 second'" };

const KINDS: Record<string, { name?: string; columns: Record<string, string> }> = {
  "a plain job": { columns: {} },
  "a job under an earlier name": { name: "letter", columns: {} },
  "a job of a limited queue": { columns: { queue: "'limited'" } },
  "a job with a limit key": {
    columns: { queue: "'fair'", fair_key: "'acme'", line_checked_at: "now()" },
  },
  "a job whose lease has expired": { columns: LOST },
};

describe.each(Object.entries(KINDS))("%s", (_, { name = "mail", columns }) => {
  const prepare = async (): Promise<void> => {
    await admin.pauseJobs(db, "mail");
    await insert(name, columns);
    await insert("report", columns);
  };

  test("waits on a worker, which starts it at the resume without polling", async () => {
    await prepare();
    await using worker = createWorker({ ...app, pollInterval: { minutes: 1 } });
    await worker.start();
    await waitUntil("the other name has run", () => ran.includes("report"));
    await waitUntilRegistered(fixture);
    expect(await countLeased(name)).toBe(0);
    await admin.resumeJobs(db, "mail");
    await waitUntil("the job has run", () => ran.includes(name));
  });

  test("is not due for a drain until it is resumed", async () => {
    await prepare();
    const drain = createTestDrain();
    expect(await drain.now()).toMatchObject({ done: 1, nextDueAt: null });
    expect(await countLeased(name)).toBe(0);
    await admin.resumeJobs(db, "mail");
    await drain.now();
    expect(ran).toEqual(["report", name]);
  });
});

describe("a worker", () => {
  test("behind a pooler finds a resumed backlog that its cursors have passed", async () => {
    await admin.pauseJobs(db, "mail");
    await insert("mail", {}, 300);
    await insert("report");
    const pollInterval = { milliseconds: 20 };
    await using worker = createWorker({ ...app, throughPooler: true, pollInterval });
    await worker.start();
    await waitUntil("the other name has run", () => ran.length > 0);
    expect(ran).toEqual(["report"]);
    await admin.resumeJobs(db, "mail");
    await waitUntil("all have run", () => ran.length === 301);
  });

  test("learns of its own paused names when it writes its row, even if it cannot claim", async () => {
    for (const name of ["mail", "report"] as const) await admin.pauseJobs(db, name);
    const served = { queues: ["default"], names: ["report", "code"], cancelNames: [] };
    const row = { ...served, workerId: "w", pollIntervalMs: 1_000, isWaiting: false };
    const result = await workerRegistry(queue.tables).register(drizzleExecutor(db), row);
    expect(result).toMatchObject({ paused: [], pausedNames: ["report"] });
  });

  test("lets a running job of the name finish", async () => {
    const gate = createGate();
    const id = await insert("mail");
    const instrumentation = fixture.spy.listener;
    const waiting = { ...handlers, mail: () => gate.opened };
    await using worker = createWorker({ ...app, handlers: waiting, instrumentation });
    await worker.start();
    await fixture.spy.next("job.started");
    await admin.pauseJobs(db, "mail");
    await queue.enqueueNow(db, "report", "report");
    await waitUntil("the worker has claimed since", () => ran.length > 0);
    gate.open();
    await expect.poll(() => fixture.job(id)).toMatchObject({ status: "done", leaseVersion: 1 });
  });
});

describe("drainJobs", () => {
  test("stops an ordering key at the paused job, and keeps its order", async () => {
    await admin.pauseJobs(db, "publish");
    for (const [nth, name] of (["draft", "publish", "draft"] as const).entries())
      await queue.enqueueNow(db, name, `${nth}`);
    await drainJobs(app);
    expect([ran, await countLeased("publish")]).toEqual([["0"], 0]);
    await admin.resumeJobs(db, "publish");
    await drainJobs(app);
    expect(ran).toEqual(["0", "1", "2"]);
  });

  test("leaves the due time of a paused job alone", async () => {
    await admin.pauseJobs(db, "mail");
    const { id } = await queue.enqueueNow(db, "mail", "later", { delay: { hours: 1 } });
    const before = await fixture.job(id);
    await drainJobs({ ...app, runsScheduled: true });
    expect(await fixture.job(id)).toEqual(before);
  });

  test.each([
    { name: "code", column: "start_by", error: "START_DEADLINE_MISSED" },
    { name: "order", column: "finish_by", error: "FINISH_DEADLINE_MISSED" },
  ] as const)("fails a paused job with $error", async ({ name, column, error }) => {
    await admin.pauseJobs(db, name);
    const id = await insert(name, { [column]: "now()" });
    await drainJobs(app);
    expect((await fixture.job(id))?.lastError).toContain(error);
  });
});

describe("the admin API", () => {
  test("pauses and resumes all names of a job, by any of them", async () => {
    const untyped = createAdmin<Record<string, { queue: string }>>({ queue });
    expect(await untyped.pauseJobs(db, "letter")).toEqual({ result: "paused", ignoredBy: [] });
    const paused = await admin.listPausedJobs(db);
    expect(paused.map(({ name }) => name)).toEqual(["letter", "mail"]);
    expect(await admin.pauseJobs(db, "mail")).toMatchObject({ result: "unchanged" });
    expect(await admin.listPausedJobs(db)).toEqual(paused);
    expect([await admin.listPausedQueues(db), await admin.listOverrides(db)]).toEqual([[], []]);

    expect(await untyped.pauseJobs(db, "mial")).toMatchObject({ result: "paused_unknown" });
    expect(await admin.resumeJobs(db, "mail")).toBe(true);
    expect(await admin.resumeJobs(db, "mail")).toBe(false);
    expect(await admin.listPausedJobs(db)).toMatchObject([{ name: "mial" }]);
  });

  test.each(["report", "{report}"])("keeps the name apart from the queue %s", async (name) => {
    await admin.pauseQueue(db, name);
    await admin.pauseJobs(db, "report");
    await admin.resumeQueue(db, name);
    expect(await admin.listPausedJobs(db)).toMatchObject([{ name: "report" }]);
    await admin.pauseQueue(db, name);
    await admin.resumeJobs(db, "report");
    expect(await admin.listPausedQueues(db)).toMatchObject([{ queue: name }]);
  });

  test.each(["", undefined, { name: "mail" }])("rejects the name %o", async (name) => {
    for (const method of ["pauseJobs", "resumeJobs"] as const)
      await expect(admin[method](db, name as never)).rejects.toMatchObject({
        code: "INVALID_OPTION",
        message: expect.stringContaining(`${method}(): name`),
      });
  });

  test("says of a job that its name is paused", async () => {
    const { id } = await queue.enqueueNow(db, "mail", "ada");
    const other = await insert("report");
    await admin.pauseJobs(db, "mail");
    expect((await admin.explainJob(db, id))?.[0]).toEqual({
      reason: "paused",
      text: expect.stringMatching(/^Job name "mail" has been paused since .*resume-jobs/),
    });
    expect(await admin.explainJob(db, other)).toMatchObject([{ reason: "unserved" }]);
    expect(await admin.findJobs(db, { tags: { user: "ada" } })).toMatchObject([
      { waitsFor: "pause" },
    ]);
    expect(await admin.countJobs(db)).toMatchObject([{ isPaused: true }, { isPaused: false }]);
  });
});

describe("alerts", () => {
  test("ignore paused jobs, and find a late job behind them", async () => {
    await admin.pauseJobs(db, "report");
    await insert("report", {}, 1_100);
    expect(await admin.listProblems(db)).toEqual([]);
    expect(await admin.listBacklogs(db)).toMatchObject([{ jobs: 1_100, readyAgeMs: 0 }]);
    await insert("mail");
    expect(await admin.listProblems(db)).toMatchObject([{ kind: "late", jobName: "mail" }]);
  });

  test.each([
    { kind: "paused", options: { pausedAfter: { minutes: 30 } } },
    { kind: "late", options: { finishWithinByQueue: { default: { minutes: 30 } } } },
  ])("of the kind $kind lead to the resume", async ({ kind, options }) => {
    await admin.pauseJobs(db, "report");
    await insert("report");
    await fixture.rows("update queue_controls set job_paused_at = now() - interval '1 hour'");
    expect(await admin.listProblems(db, options)).toMatchObject([
      { kind, jobName: "report", text: expect.stringMatching(/paused.*resume-jobs report$/) },
    ]);
  });
});

describe("the command line", () => {
  const run = (line: string) => runInProcess(line.split(" "), fixture.url);

  test("pauses and resumes a job with the earlier names that a drain has stored", async () => {
    await insert("report");
    await createTestDrain().now();
    expect(await run("pause-jobs mail")).toMatchObject({ code: 0, output: "mail: paused\n" });
    expect(await admin.listPausedJobs(db)).toHaveLength(2);
    expect(await run("resume-jobs mail")).toMatchObject({ code: 0, output: "mail: resumed\n" });
    expect(await admin.listPausedJobs(db)).toEqual([]);
  });

  test("fails for a name that may be misspelled", async () => {
    expect(await run("pause-jobs mial")).toMatchObject({
      code: 1,
      output: expect.stringMatching(/To undo: drizzle-queue resume-jobs .* mial/),
    });
  });

  test.each([
    { jobs: 0, waiting: "" },
    { jobs: 3, waiting: " 3 jobs are waiting, the oldest for 60 min." },
  ])("status and doctor show a paused name with $jobs jobs", async ({ jobs, waiting }) => {
    await admin.pauseJobs(db, "report");
    await insert("report", {}, jobs);
    const note = {
      fact: expect.stringMatching(`^Job name "report" was paused .* ago\\.${waiting}$`),
      remedy: expect.stringMatching(/Run: drizzle-queue resume-jobs --url … report/),
    };
    expect(JSON.parse((await run("status --json")).output)).toMatchObject({
      pausedJobs: [{ name: "report" }],
      incidents: [{ ...note, isProblem: false }],
    });
    const { findings } = JSON.parse((await run("doctor --json")).output);
    expect(findings).toContainEqual({ ...note, level: "hint", check: "paused_queues" });
  });

  test("a preview says that the jobs will not start", async () => {
    await admin.pauseJobs(db, "report");
    const id = await insert("report", { available_at: "now() + interval '1 hour'" });
    const { output } = await run(`run-now ${id} --dry-run`);
    expect(output).toContain('The job name "report" is paused');
  });
});

describe("the dashboard", () => {
  const { get, post } = browse(fixture, { queue });
  const DONE = { status: "'done'", outcome: "'done'", finished_at: "now()" };

  async function click(path: string, action: string) {
    const form = `value="${action}"[^>]*all report jobs|value="${action}"[^>]*Resume report`;
    const page = await get(path);
    const [button = "no such button"] = new RegExp(form).exec(page.body) ?? [];
    return () => post(path, { ...hiddenFields(page, button), action });
  }

  test.each([
    { pauseOn: "/all-queues", resumeOn: "/all-queues" },
    { pauseOn: "job", resumeOn: "job" },
    { pauseOn: "job", resumeOn: "/" },
  ])("pauses on $pauseOn, and resumes on $resumeOn", async ({ pauseOn, resumeOn }) => {
    const job = `/jobs/${await insert("report", DONE)}`;
    for (const name of ["report", "mail"]) await insert(name);
    await (await click(pauseOn.replace("job", job), "pause-jobs"))();
    expect(await admin.listPausedJobs(db)).toMatchObject([{ name: "report" }]);
    await (await click(resumeOn.replace("job", job), "resume-jobs"))();
    expect(await admin.listPausedJobs(db)).toEqual([]);
  });

  test("does not end a later pause", async () => {
    await admin.pauseJobs(db, "report");
    const submit = await click("/", "resume-jobs");
    await fixture.rows("update queue_controls set job_paused_at = now() + interval '1 second'");
    expect((await submit()).text).toContain("a new pause has begun");
  });
});
