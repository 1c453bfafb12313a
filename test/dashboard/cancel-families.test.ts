/** Cancelling parents and children in the dashboard and the CLI, beside a live worker. */
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../cli/in-process.js";
import { answerOnTerminal } from "../cli/terminal.js";
import { openFixture } from "../support/fixture.js";
import { browse, hiddenFields, type PageResponse } from "./fixture.js";

const payload = z.string();
const actions: unknown[] = [];
const queue = createQueue({
  instrumentation: {
    event(event) {
      if (event.type === "admin.action") actions.push(event);
    },
  },
  jobs: {
    account: defineJob({ payload }),
    renew: defineJob({ payload }),
    charge: defineJob({
      payload,
      queue: "unserved",
      idempotencyKey: (key) => key,
      keepKey: "always",
    }),
    remind: defineJob({ payload }),
  },
});
const fixture = await openFixture();
const { db } = fixture;
const browser = browse(fixture, { queue });
const suspended: string[] = [];
const worker = createWorker({
  queue,
  db,
  queues: ["default"],
  pollInterval: { milliseconds: 50 },
  instrumentation: fixture.spy.listener,
  handlers: {
    account: ({ step }) => step.job("renew", "renewal"),
    async renew({ step, payload }) {
      const charges = await step.jobs("charge", ["old", "new"]);
      if (charges.some(({ status }) => status !== "done")) suspended.push(payload);
    },
    charge() {},
    remind() {},
  },
});
await worker.start();

const list = async (condition: string) =>
  (await fixture.rows(`select payload from queue_jobs where ${condition} order by id`))
    .map((row) => row["payload"])
    .join(" ");
const listCancelled = () => list("status = 'cancelled'");
const waitForJobs = (condition: string, jobs: string) =>
  expect.poll(() => list(condition)).toBe(jobs);
const FAMILY = "old account renewal new";

/** An account waits for a renewal, which waits for a new charge and one that it found by key. */
beforeEach(async () => {
  suspended.length = 0;
  actions.length = 0;
  await queue.enqueueNow(db, "charge", "old");
  await queue.enqueueNow(db, "remind", "reminder", { delay: { days: 1 } });
  await queue.enqueueNow(db, "account", "account");
  await waitForJobs("status = 'queued' and available_at = 'infinity'", "account renewal");
});
afterEach(async () => {
  await waitForJobs("queue = 'default' and finished_at is null and available_at <= now()", "");
  await fixture.rows("delete from queue_jobs");
});
afterAll(async () => {
  await worker.stop();
  await fixture.close();
});

async function preview(filter: string) {
  const path = `/jobs?status=queued&${filter}`;
  const action = "cancel:all";
  return browser.post(path, { ...hiddenFields(await browser.get(path), action), action });
}
const submit = (page: PageResponse, fields: Record<string, string> = { confirmed: "yes" }) =>
  browser.post("/jobs?status=queued", { ...hiddenFields(page, "confirmed"), ...fields });
const cancel = (line: string) => runInProcess(`cancel ${line}`.split(" "), fixture.url);

test.for<[string, string, string[]]>([
  ["", "Selected 4 charge (2), account (1), renew (1)", []],
  ["name=charge", "Include the parents 2", ["parents:absent"]],
  ["name=account", "Include the children 3", ["children:ticked"]],
  ["name=renew", "Include the children 2", ["parents:ticked", "children:absent"]],
])("Cancel all with the filter %j says %j", async ([filter, text, offers]) => {
  let page = await preview(filter);
  expect(page.text).toContain(text);
  for (const include of offers) {
    expect(page.body).toContain(`name="include" value="${include}"`);
    page = await submit(page, { include });
  }
  expect([page.body.includes('name="include"'), await listCancelled()]).toEqual([false, ""]);
  await submit(page);
  expect([await listCancelled(), suspended, actions.length]).toEqual([FAMILY, [], 1]);
});

test("included children bring up another parent that shares them", async () => {
  await queue.enqueueNow(db, "renew", "second");
  await expect
    .poll(() => list("status = 'queued' and available_at = 'infinity'"))
    .toContain("second");
  const page = await submit(await preview("name=account"), { include: "children:ticked" });
  expect(page.text).toContain("Include the parents 1 renew");
  await cancel("--name account --with-children --with-parents --include-scheduled");
  expect(await listCancelled()).toBe(`${FAMILY} second`);
});

test("a parent that the operator leaves out wakes", async () => {
  await submit(await preview("name=charge"));
  await expect.poll(() => list("status = 'done'")).toBe("account renewal");
  expect(suspended).toEqual(["renewal"]);
});

test("a parent that was replayed after the count is still cancelled with its children", async () => {
  const page = await preview("");
  await fixture.rows("update queue_jobs set started_at = now() where name = 'renew'");
  await submit(page);
  expect(await listCancelled()).toBe(FAMILY);
});

test.each([
  ["--since 2020-01-01T00:00", FAMILY, "The rest"],
  ["--status queued --skip-scheduled", "old new", "error handling"],
  ["--name charge --include-scheduled", "old new", "error handling"],
  ["--name charge --key old --with-parents", "old account renewal", "--with-children"],
  ["--name charge --key old --with-parents --with-children", FAMILY, ""],
  ["--name account --with-children --include-scheduled", FAMILY, ""],
])("cancel %s cancels [%s], as its dry run says", async (line, cancelled, text) => {
  const { selected, remarks } = JSON.parse((await cancel(`${line} --dry-run --json`)).output);
  expect([await list(`id in (${selected})`), await listCancelled()]).toEqual([cancelled, ""]);
  expect(remarks.join()).toContain(text);
  expect((await cancel(line)).output).toContain(text);
  expect(await listCancelled()).toBe(cancelled);
});

test.each([
  ["--status queued", "n y", FAMILY],
  ["--name charge", "", "old new"],
  ["--name charge --json", "", "old new"],
  ["--name charge --with-children", "", "old new"],
  ["--name account", "y", "account"],
  ["--name account --with-parents", "y n y", "account"],
  ["--name account --with-parents", "y y", FAMILY],
  ["--name account --yes --include-scheduled", "", "account"],
  ["--name charge --key new", "", "new"],
  ["--name charge --since 2020-01-01", "", "old new"],
  ["--name account --include-scheduled", "", "account"],
  ["--name charge --enqueued-since 1d", "y", FAMILY],
  ["--name charge --enqueued-since 1d", "n n", ""],
  ["--name charge --enqueued-since 1d --yes", "", "old new"],
  ["--name account --enqueued-until 2999-01-01 --include-scheduled", "y", FAMILY],
])(
  "on a terminal, cancel %s with the answers %j cancels [%s]",
  async (line, answers, cancelled) => {
    answerOnTerminal(answers);
    await cancel(line);
    expect(await listCancelled()).toBe(cancelled);
  },
);

test("the descendants of a locked parent are not cancelled", async () => {
  await db.transaction(async (tx) => {
    await tx.execute("select from queue_jobs where name = 'account' for update");
    expect(
      (await cancel("--status queued --include-scheduled")).output.match(/ busy /g),
    ).toHaveLength(4);
  });
  expect(await listCancelled()).toBe("reminder");
});

test("parents go first, and the jobs of an ordering key go together", async () => {
  await fixture.rows(`update queue_jobs set queue = 'unserved', ordering_key = 'ada', blockers = (name = 'charge')::int
    where payload in ('"reminder"', '"new"')`);
  await cancel("--status queued --include-scheduled");
  const rounds = await fixture.rows(
    "select string_agg(payload #>> '{}', ' ' order by id) as jobs from queue_jobs group by finished_at order by finished_at",
  );
  expect(rounds.map(({ jobs }) => jobs)).toEqual(["account", "renewal", "old reminder new"]);
});
