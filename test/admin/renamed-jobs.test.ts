/** Every filter by name, for a job that is stored under its current name and two earlier ones. */
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { MAX_JOBS_PER_ACTION } from "../../src/dashboard/actions/select-jobs.js";
import { tagColumns } from "../../src/row/insert.js";
import { runInProcess } from "../cli/in-process.js";
import { browse, hiddenFields, type PageResponse, resolveLink } from "../dashboard/fixture.js";
import { openFixture } from "../support/fixture.js";

const ODD_NAME = 'send, "mail"';
const payload = z.unknown();
const queue = createQueue({
  jobs: {
    mail: defineJob({ payload, earlierNames: ["sendMail", ODD_NAME] }),
    fax: defineJob({ payload }),
  },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
const browser = browse(fixture, { queue, showPayloads: true });
afterAll(() => fixture.close());

const ALL_NAMES = ["fax", "mail", ODD_NAME, "sendMail"];
const tags = { team: "a" };

// Each name has one job in each state but "running".
beforeEach(async () => {
  const columns = tagColumns(`'{"team": "a"}'::jsonb`);
  await fixture.rows("delete from queue_jobs");
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, tags, tag_hashes, status, outcome, finished_at, available_at, last_error)
     select 'default', name, '{"a": 1}', ${columns.tags}, ${columns.tag_hashes}, coalesce(outcome, 'queued'), outcome,
       case when outcome is not null then now() - interval '5 minutes' end, now() + interval '1 hour', 'Error: no paper'
     from unnest($1::text[]) as name, unnest(array[null, 'done', 'failed', 'cancelled']) as outcome`,
    [ALL_NAMES],
  );
});

const namesWhere = async (condition: string): Promise<string[]> =>
  (await fixture.rows<{ name: string }>(`select name from queue_jobs where ${condition}`))
    .map(({ name }) => name)
    .sort();
const namesOf = (jobs: readonly (number | { readonly id: number })[]): Promise<string[]> =>
  namesWhere(`id = any('{${jobs.map((job) => (typeof job === "number" ? job : job.id)).join()}}')`);

/** The names of the jobs that `act` changes or deletes. */
async function namesChangedBy(act: () => Promise<unknown>): Promise<string[]> {
  const read = () =>
    fixture.rows<{ name: string; row: string }>(
      "select name, job::text as row from queue_jobs job",
    );
  const before = await read();
  await act();
  const after = new Set((await read()).map(({ row }) => row));
  return before.flatMap(({ name, row }) => (after.has(row) ? [] : name)).sort();
}

async function open(path: string): Promise<PageResponse> {
  const page = await browser.get(path);
  const location = page.headers.get("location");
  return location === null ? page : open(resolveLink(path, location));
}

const listedIds = ({ body }: PageResponse): number[] =>
  Array.from(body.matchAll(/href="[^"]*jobs\/(\d+)"/g), ([, id]) => Number(id));

const since = new Date(0);

describe.each([
  ["mail", ["mail", ODD_NAME, "sendMail"]],
  ["sendMail", ["sendMail"]],
  ["fax", ["fax"]],
  ["constructor", []],
])("the name %s", (name, expected) => {
  test.each([
    { status: "queued" },
    { status: "queued", queue: "default", phase: "scheduled" },
    { status: "done" },
    { status: "cancelled", where: "a=1" },
    { status: "failed" },
    { status: "failed", queue: "default" },
    { status: "failed", since },
    { status: "failed", queue: "default", since },
  ] as const)("selects its jobs in listJobs and listJobIds with %o", async (rest) => {
    const filter = { ...rest, name };
    const paged: number[] = [];
    let after: string | undefined;
    do {
      const page = await admin.listJobs(db, { ...filter, limit: 2, after });
      paged.push(...page.jobs.map(({ id }) => id));
      after = page.next ?? undefined;
    } while (after !== undefined);
    expect(await namesOf(paged)).toEqual(expected);
    expect(await namesOf(await admin.listJobIds(db, filter))).toEqual(expected);
  });

  test.each([{}, { queue: "default", since }])("selects its failures with %o", async (rest) => {
    const { groups } = await admin.listFailures(db, { ...rest, name });
    expect(groups.flatMap(({ of }) => of.map((each) => each.name)).sort()).toEqual(expected);
    expect(groups[0]?.jobs ?? 0).toBe(expected.length);
  });

  test("selects its jobs among those of a tag", async () => {
    const filter = { name, tags, status: "done" } as const;
    expect(await namesOf(await admin.findJobs(db, filter as never))).toEqual(expected);
    expect(await namesOf(await admin.listJobIds(db, filter as never))).toEqual(expected);
    expect((await admin.countTaggedJobs(db, filter as never)).done).toBe(expected.length);
  });

  test.each(["cancelMany", "requeueMany", "runNowMany"] as const)(
    "selects the jobs that %s changes",
    async (method) => {
      expect(await namesChangedBy(() => admin[method](db, { name, tags } as never))).toEqual(
        expected,
      );
    },
  );

  test.each([
    "/jobs?status=queued&name=",
    "/jobs?status=done&name=",
    "/jobs?status=done&count=all&name=",
    "/jobs?status=cancelled&queue=default&name=",
    "/jobs?status=failed&name=",
    "/jobs?status=failed&queue=default&name=",
    "/jobs?status=failed&tag=team%3Da&name=",
    "/recent?status=done&name=",
    "/search?q=status:done+name:",
  ])("selects the jobs and the counts of %s", async (path) => {
    const page = await open(path + name);
    const { length } = expected;
    expect(await namesOf(listedIds(page))).toEqual(expected);
    const tabs = /<nav class="states".*?<\/nav>/s.exec(page.body)?.[0] ?? "";
    const counts = Array.from(tabs.matchAll(/<span>(\d+)<\/span>/g), ([, jobs]) => Number(jobs));
    expect(counts).toEqual([4 * length, length, 0, length, length, length]);
  });

  test.runIf(expected.length > 0).each([
    ["queued", "cancel:all"],
    ["queued", "run-now:all"],
    ["failed", "requeue:all"],
    ["failed", "requeue:alike"],
  ])("selects the %s jobs that the dashboard's %s previews and changes", async (status, action) => {
    const path = `/jobs?status=${status}&name=${name}`;
    const error = (await admin.listFailures(db)).groups[0]?.error ?? "";
    const { once = "" } = hiddenFields(await browser.get(path), "shown");
    const preview = await browser.post(path, { action, error, name, once });
    expect(preview.text).toMatch(new RegExp(`Selected (#\\d+ )*${expected.length} `));
    const form = {
      ...hiddenFields(preview, "confirmed"),
      includeScheduled: "on",
      confirmed: "yes",
    };
    expect(await namesChangedBy(() => browser.post(path, form))).toEqual(expected);
  });

  test("selects the runs on the dashboard's activity page", async () => {
    await fixture.rows("delete from queue_activity");
    await fixture.rows(
      `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
       select 1, date_trunc('minute', now() - interval '20 minutes'), 'default', name, 10, 0, 0, '{}', '{}'
       from unnest($1::text[]) as name`,
      [ALL_NAMES],
    );
    const { body } = await browser.get(`/activity?queue=default&name=${name}`);
    const done = Array.from(body.matchAll(/<\/th>\n<td>(\d+)</g), ([, jobs]) => Number(jobs));
    expect(done).toEqual(expected.length > 0 ? [expected.length, 10 * expected.length] : []);
  });
});

test("the dashboard counts a renamed job's jobs beyond the first page", async () => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
     select 'default', name, '{}', outcome, outcome, now()
     from unnest(array['sendMail', 'fax']) as name, unnest(array['done', 'failed']) as outcome, generate_series(1, 60)`,
  );
  for (const list of ["done", "done&count=all", "done&queue=default", "failed&queue=default"])
    expect((await open(`/jobs?name=mail&status=${list}`)).text).toContain("63 in total");
});

test.each([
  "jobs --status done",
  "failures",
  "cancel --include-scheduled",
  "requeue",
  "run-now --include-scheduled",
  "delete --yes",
])(
  "the command %s selects only the stored name, if it is given an earlier one",
  async (command) => {
    const { output } = await runInProcess(
      `${command} --name sendMail --json`.split(" "),
      fixture.url,
    );
    const ids = Array.from(output.matchAll(/"id": ?(\d+)/g), ([, id]) => Number(id));
    expect(ids).toHaveLength(1);
    expect(await namesWhere("name <> 'sendMail'")).toHaveLength(12);
  },
);

test("the dashboard advises a command if it cannot requeue a group", async () => {
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
     select 'default', 'sendMail', '{}', 'failed', 'failed', now() from generate_series(0, $1::int)`,
    [MAX_JOBS_PER_ACTION],
  );
  const { text } = await open("/jobs?status=failed&name=mail&count=all");
  expect(text).toMatch(/requeue --error \w+ --name mail(?!;)/);
});
