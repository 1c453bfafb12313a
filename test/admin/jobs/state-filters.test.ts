import { createAdmin, type JobSelection } from "drizzle-queue/admin";
import { afterAll, expect, test } from "vitest";
import { tagColumns } from "../../../src/row/insert.js";
import { runInProcess } from "../../cli/in-process.js";
import { browse, queue, resolveLink } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { insertMixedJobs } from "../../support/mixed-jobs.js";

const fixture = await openFixture();
afterAll(() => fixture.close());
const { db } = fixture;
const admin = createAdmin({ queue });
const kinds = await insertMixedJobs(fixture, tagColumns(`'{"org":"acme"}'`));
const OUTAGE = { since: new Date("2020-01-01T02:00Z"), until: new Date("2020-01-01T02:40Z") };

const toFields = (filter: object): [string, string][] =>
  Object.entries(filter).map(([key, value]) => [
    key,
    value instanceof Date ? value.toISOString() : String(value),
  ]);
const getPage = (path: string, filter: object) =>
  browse(fixture).get(`${path}?${new URLSearchParams(toFields(filter)).toString()}`);
const runJobs = (filter: object) =>
  runInProcess(
    [
      "jobs",
      "--json",
      ...toFields(filter).map(([key, value]) =>
        value === "true" ? `--${key}` : `--${key}=${value}`,
      ),
    ],
    fixture.url,
  );

async function listPages(filter: JobSelection, after?: string): Promise<number[]> {
  const { jobs, next } = await admin.listJobs(db, { ...filter, limit: 1, after });
  return [...jobs.map(({ id }) => id), ...(next === null ? [] : await listPages(filter, next))];
}

test.each<[JobSelection, string]>([
  [{ status: "failed", ...OUTAGE }, "failedFirst failedLast"],
  [{ status: "failed", name: "report", since: OUTAGE.until }, "failedAfter"],
  [{ status: "failed", name: "report", queue: "default", until: OUTAGE.since }, "failedBefore"],
  [{ status: "cancelled", ...OUTAGE }, "cancelled"],
  [{ status: "running", ...OUTAGE }, "leased lost"],
  [{ status: "queued", since: new Date("2090-01-01") }, "sleeping delayed"],
  [{ status: "queued", retrying: true }, "dueRetry retry stepRetry retryAndSleep"],
  [{ status: "queued", retrying: true, phase: "due" }, "dueRetry"],
  [{ status: "queued", phase: "blocked" }, "blocked"],
  [{ status: "queued", phase: "unreadable" }, ""],
  [{ status: "running", phase: "lost" }, "lost"],
])("the API, CLI and dashboard select the same jobs by %j", async (filter, expected) => {
  const findIds = (text: string) =>
    [...text.matchAll(/(?:id="job-|"id": ?)(\d+)/g)].map(([, id]) => Number(id));
  const redirect = String((await getPage("/recent", filter)).headers.get("location"));
  const lists = [
    await admin.listJobIds(db, filter),
    await listPages(filter),
    findIds((await runJobs(filter)).output),
    findIds((await runJobs({ ...filter, tag: "org=acme" })).output),
    findIds((await getPage("/jobs", filter)).body),
    findIds((await browse(fixture).get(resolveLink("/recent", redirect))).body),
  ];
  const found = lists.map((ids) =>
    ids
      .toSorted((a, b) => a - b)
      .map((id) => kinds.get(id))
      .join(" "),
  );
  expect(found).toEqual(lists.map(() => expected));
});

test.each<[object, string]>([
  [{ status: "failed", since: "soon" }, "since must be"],
  [{ status: "running", since: OUTAGE.until, until: OUTAGE.since }, "earlier than until"],
  [{ status: "failed", retrying: true }, "when filtering by retrying"],
  [{ status: "queued", retrying: "yes" }, "retrying"],
  [{ status: "queued", phase: "asleep" }, "phase must be one of"],
  [{ status: "queued", phase: "lost" }, "when filtering by the phase"],
])("the API, CLI and dashboard reject %j", async (filter, text) => {
  const message = expect.stringContaining(text);
  await expect(admin.listJobIds(db, filter as JobSelection)).rejects.toMatchObject({
    code: "INVALID_OPTION",
    message,
  });
  expect(await getPage("/jobs", filter)).toMatchObject({ status: 400, text: message });
  expect(await runJobs(filter)).toMatchObject({ code: 2, errors: message });
});

test("a time range starts in the index, so newer jobs do not use up a page's scan", async () => {
  await fixture.rows(`insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
    select 'default', 'report', '{}', 'done', 'done', now() from generate_series(1, 20001)`);
  const { jobs, next } = await admin.listJobs(db, { status: "done", ...OUTAGE });
  expect([jobs.map(({ id }) => kinds.get(id)), next]).toEqual([["done"], null]);
});
