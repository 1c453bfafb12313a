/** Bulk actions of the dashboard, and their counterparts in the CLI and the API. */
import { sql } from "drizzle-orm";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeEach, expect, test } from "vitest";
import { roleGrantsSql } from "../../src/db/grants/roles.js";
import { runInProcess } from "../cli/in-process.js";
import { answerOnTerminal } from "../cli/terminal.js";
import { openFixture } from "../support/fixture.js";
import { insertMixedJobs } from "../support/mixed-jobs.js";
import { browse, hiddenFields, queue } from "./fixture.js";

const fixture = await openFixture();
const browser = browse(fixture);
const readRows = () =>
  fixture.rows<{ kind: string; version: string }>(
    "select payload as kind, xmin::text as version from queue_jobs order by id",
  );
let versions: readonly string[];
const remember = async () => {
  versions = (await readRows()).map(({ version }) => version);
};
const listChanged = async () =>
  (await readRows())
    .flatMap(({ kind, version }) => (versions.includes(version) ? [] : kind))
    .join(" ");

beforeEach(async () => {
  await insertMixedJobs(fixture);
  await remember();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

async function preview(query: string, action: string) {
  const path = `/jobs?${query}`;
  const page = await browser.post(path, {
    ...hiddenFields(await browser.get(path), `"${action}"`),
    action,
  });
  const confirm = (more = {}, client = browser) =>
    client.post(path, { ...hiddenFields(page, "confirmed"), confirmed: "yes", ...more });
  return { ...page, confirm };
}

const READY = "due dueRetry retry stepRetry blocked";
const HURRIED = "due dueRetry retry stepRetry retryAndSleep blocked";
const QUEUED = "due dueRetry retry stepRetry retryAndSleep sleeping delayed blocked";
const OUTAGE = "since=2020-01-01+02:00&until=2020-01-01+02:40";
const INCLUDE = { includeScheduled: "on" };

test.for<[string, string, object, string, string]>([
  ["run-now:all", "status=queued", {}, "Run 6 jobs now", HURRIED],
  ["run-now:all", "status=queued", INCLUDE, "Run 8 jobs now", QUEUED],
  [
    "run-now:all",
    "retrying=true",
    {},
    "In 1 job with a sleeping step",
    "dueRetry retry stepRetry retryAndSleep",
  ],
  ["cancel:all", "status=queued", {}, "Selected 5 report 0 Left alone: sleeping", READY],
  ["cancel:shown", "status=queued", {}, "Cancel 5 jobs", READY],
  ["requeue:all", "status=cancelled", {}, "Requeue 1 job", "cancelled"],
  ["requeue:all", "status=cancelled", INCLUDE, "keep their time", "cancelled cancelledDelayed"],
  ["requeue:all", OUTAGE, {}, "until 2020-01-01 02:40:00 UTC", "failedFirst failedLast"],
  ["requeue:alike", OUTAGE, {}, "Requeue 2 jobs", "failedFirst failedLast"],
])(
  "%s on %s with %j changes only what it has shown",
  async ([action, query, more, shown, changed]) => {
    const { text, confirm } = await preview(query, action);
    expect([text, await listChanged()]).toEqual([expect.stringContaining(shown), ""]);
    await insertMixedJobs(fixture, {}, ["retry", "delayed", "failedFirst", "cancelled"]);
    await remember();
    await confirm(more);
    expect(await listChanged()).toBe(changed);
  },
);

test.for([
  ["run-now:all", "retrying=true", "retry", "waits_for = 'sleep'"],
  ["run-now:all", "status=queued", "sleeping", "started_at = now()"],
  ["requeue:all", "status=failed", "failedFirst", "finished_at = now()"],
] as const)(
  "%s on %s leaves a job alone that moved on after the count",
  async ([action, query, kind, change]) => {
    const { confirm } = await preview(query, action);
    await fixture.rows(`update queue_jobs set ${change} where payload = '"${kind}"'`);
    await remember();
    expect((await confirm(INCLUDE)).text).toContain("1 left alone: changed since");
    expect((await listChanged()).split(" ")).not.toContain(kind);
  },
);

test.for([
  ["retry", "retry", "retry"],
  ["retry", "sleep", ""],
  ["stepRetry", "retry", "stepRetry"],
  ["stepRetry", "sleep", ""],
  ["sleeping", "sleep", "sleeping"],
  ["retryAndSleep", "retry", "retryAndSleep"],
] as const)(
  "run-now on the page of a %s job that now waits for a %s changes [%s]",
  async ([kind, waitsFor, changed]) => {
    const [id] = (await insertMixedJobs(fixture, {}, [kind])).keys();
    const fields = hiddenFields(await browser.get(`/jobs/${id}`), '"run-now"');
    await fixture.rows("update queue_jobs set waits_for = $1 where id = $2", [waitsFor, id]);
    await remember();
    await browser.post(`/jobs/${id}`, { ...fields, action: "run-now" });
    expect(await listChanged()).toBe(changed);
  },
);

test("repeating a submission that failed carries it out", async () => {
  const { confirm } = await preview("status=failed", "requeue:all");
  await fixture.rows("alter table queue_jobs add constraint broken check (false) not valid");
  const first = await confirm();
  await fixture.rows("alter table queue_jobs drop constraint broken");
  expect([first.status, (await confirm()).text]).toEqual([
    503,
    expect.stringMatching(/^4 requeued/),
  ]);
});

test.for(["cancel:all", "run-now:all"])(
  "a script's %s changes sleeping jobs too",
  async (action) => {
    await browser.post("/jobs?status=queued", { action });
    expect(await listChanged()).toBe(QUEUED);
  },
);

test.for([
  ["status=failed", "requeue:all", ["4 jobs failed with errors like: Error: no mail", "is paused"]],
  ["retrying=true", "run-now:all", ["1 job failed with: Error: no ink (in step", "is paused"]],
  ["retrying=true", "cancel:all", ["3 jobs failed with errors like: Error: no mail"]],
] as const)("the confirmation for %s of %s names %j", async ([query, action, names]) => {
  await createAdmin({ queue }).pauseQueue(fixture.db, "default");
  await createAdmin({ queue }).pauseQueue(fixture.db, "mails");
  const { text } = await preview(query, action);
  for (const name of names) expect(text).toContain(name);
  expect(text.match(/(?<=The queue &quot;)\w+/g) ?? []).toEqual(
    action === "cancel:all" ? [] : ["default"],
  );
});

test("a confirmation marks its times for the browser's zone, and keeps an error as text", async () => {
  await fixture.rows("update queue_jobs set last_error = '<b>2020-01-01 02:00:00 UTC'");
  const { body } = await preview(`${OUTAGE}&enqueuedSince=2019-01-01+00:00`, "requeue:all");
  expect(body.match(/(?<=<time datetime=")[^"]+/g)).toEqual([
    "2020-01-01T02:00:00.000Z",
    "2020-01-01T02:40:00.000Z",
    "2019-01-01T00:00:00.000Z",
  ]);
  expect(body).toContain("&lt;b&gt;2020-01-01 02:00:00 UTC");
});

test("of simultaneous submissions to several dashboards, one acts", async () => {
  const { confirm } = await preview("status=queued", "run-now:all");
  const pages = await Promise.all([1, 2, 3].map(() => confirm({}, browse(fixture))));
  expect(pages.filter(({ text }) => text.includes("already submitted"))).toHaveLength(2);
  expect(await listChanged()).toBe(HURRIED);
});

test("old receipts are deleted, and their forms refused", async () => {
  await fixture.rows(
    "insert into queue_messages (name, key, value, idempotency_key) values ('', '', 'null', '2020-01-01_a'), ('paid', '', 'null', '2020')",
  );
  const { confirm } = await preview("status=failed", "requeue:all");
  expect((await confirm({ once: "2020-01-01_a" })).text).toContain("days old");
  expect((await confirm({ preview: "1_..__" })).text).toContain("damaged");
  expect((await confirm()).text).toMatch(/^4 requeued/);
  expect(
    await fixture.rows("select name from queue_messages where idempotency_key like '2020%'"),
  ).toEqual([{ name: "paid" }]);
});

test.for([
  ["the app role acts once", "queue_journal", "already submitted"],
  ["a role that may not write receipts can still act", "queue_messages", "already queued"],
] as const)("%s", async ([, revoked, second]) => {
  const { confirm } = await preview("status=failed", "requeue:all");
  const role = `${fixture.name}_app`;
  await fixture.db.transaction(async (db) => {
    for (const text of [
      `create role ${role}`,
      roleGrantsSql(queue.tables, "app", role),
      `revoke all on ${revoked} from ${role}`,
      `set local role ${role}`,
    ])
      await db.execute(sql.raw(text));
    expect((await confirm({}, browse(fixture, { db }))).text).toMatch(/^4 requeued/);
    expect((await confirm({}, browse(fixture, { db }))).text).toContain(second);
  });
  await fixture.rows(`drop owned by ${role}; drop role ${role}`);
});

test("runNowMany with skipScheduled checks each job as it changes it", async () => {
  const admin = createAdmin({ queue });
  const ids = await admin.listJobIds(fixture.db, { status: "queued" });
  expect(await admin.runNowMany(fixture.db, ids, { skipScheduled: true })).toHaveLength(6);
  expect(await listChanged()).toBe(HURRIED);
});

test.each([
  ["run-now --retrying", "dueRetry retry stepRetry retryAndSleep", "a retry runs now"],
  ["cancel --retrying", "dueRetry retry stepRetry", "left alone"],
  [
    "requeue --status cancelled --since 2020-01-01T02:50",
    "",
    "Nothing was changed. 1 job selected",
  ],
  ["cancel --retrying --include-scheduled", "dueRetry retry stepRetry retryAndSleep", "cancelled"],
  ["cancel --name report --skip-scheduled", READY, "left alone"],
  ["run-now --name report", "", "needs a flag"],
  ["run-now --name report --include-scheduled", QUEUED, "Selected"],
  ["run-now --name report --dry-run", "", "8 jobs selected, of which 3 are"],
  [
    "requeue --since 2020-01-01T03:00+01:00 --until 2020-01-01T02:40",
    "failedFirst failedLast",
    "requeued",
  ],
  ["delete --queue default --since 2020-01-01T02:50", "", "--status cancelled"],
  ["requeue --since 2020-01-01T02:50", "", "--status cancelled"],
  ["cancel --queue default --ordering-key ada --retrying", "", "can only be combined"],
])("in a script, %s changes [%s]", async (command, changed, text) => {
  const { output, errors } = await runInProcess(command.split(" "), fixture.url);
  expect([output + errors, await listChanged()]).toEqual([expect.stringContaining(text), changed]);
});

test.each([
  ["y", QUEUED],
  ["n y", HURRIED],
  ["n n", ""],
])("on a terminal, the answers %j to run-now change [%s]", async (answers, changed) => {
  answerOnTerminal(answers);
  const { errors } = await runInProcess(["run-now", "--name", "report"], fixture.url);
  expect([errors, await listChanged()]).toEqual([
    expect.stringContaining("of which 3 are"),
    changed,
  ]);
});

test.each([
  ["", "", true],
  [" --keep-time", "", false],
  ["", "y", true],
  ["", "n", false],
])("requeue <id>%s with the answer %j makes a delayed job due: %s", async (flag, answer, isDue) => {
  const [id] = (await insertMixedJobs(fixture, {}, ["cancelledDelayed"])).keys();
  if (answer) answerOnTerminal(answer);
  const { output } = await runInProcess(`requeue ${id}${flag}`.split(" "), fixture.url);
  expect(output.includes("It is due now")).toBe(isDue);
  expect(
    await fixture.rows(
      "select status, available_at < '2089-01-01' as due from queue_jobs where id = $1",
      [id],
    ),
  ).toEqual([{ status: "queued", due: isDue }]);
});

test.each(["page", "list", "command"])(
  "hurrying a retry from the %s keeps a parallel sleep",
  async (from) => {
    const [id] = (await insertMixedJobs(fixture, {}, ["stepRetry"])).keys();
    await fixture.rows(
      "insert into queue_steps (job_id, job_created_at, kind, name, started_at, due_at) select id, created_at, 'sleep', 'trial', now(), '2090-01-01' from queue_jobs where id = $1",
      [id],
    );
    const fields = hiddenFields(await browser.get(`/jobs/${id}`), '"run-now"');
    if (from === "page") await browser.post(`/jobs/${id}`, { ...fields, action: "run-now" });
    else if (from === "list") await (await preview("retrying=true", "run-now:all")).confirm();
    else await runInProcess(["run-now", "--retrying"], fixture.url);
    expect(
      await fixture.rows(
        "select kind from queue_steps where job_id = $1 and due_at > now() + interval '1 minute'",
        [id],
      ),
    ).toEqual([{ kind: "sleep" }]);
  },
);

test("the button on a sleeping job's page says that it ends the sleep", async () => {
  const [id] = (await insertMixedJobs(fixture, {}, ["sleeping"])).keys();
  expect((await browser.get(`/jobs/${id}`)).text).toContain("End the sleep early");
});
