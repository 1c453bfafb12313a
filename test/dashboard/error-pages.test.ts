import { afterAll, afterEach, describe, expect, test } from "vitest";
import { tagColumns } from "../../src/row/insert.js";
import { admin } from "../admin/fixture.js";
import { runInProcess } from "../cli/in-process.js";
import { openFixture } from "../support/fixture.js";
import { browse, type PageResponse, REFRESH_HEADERS, resolveLink } from "./fixture.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

type Columns = Readonly<Record<string, string>>;

const AT = "now() - interval '1 hour' + nth * interval '1 microsecond'";
const FAILED = { status: "'failed'", outcome: "'failed'", finished_at: AT };
const RETRYING = { waits_for: "'retry'", available_at: "now() + interval '1 day'", started_at: AT };

/** Inserts a job for each error, each later than the one before. */
async function insert(state: Columns, name: string, errors: readonly string[]): Promise<void> {
  const columns = { ...state, ...tagColumns(`'{"region":"eu"}'::jsonb`) };
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, attempts, last_error, ${Object.keys(columns).join()})
     select 'default', $1, '{}', 1, error, ${Object.values(columns).join()}
     from unnest($2::text[]) with ordinality as given(error, nth)`,
    [name, errors],
  );
}

const repeat = (count: number, error: string): string[] =>
  Array.from({ length: count }, () => error);
const toWord = (nth: number): string =>
  String(nth).replaceAll(/\d/g, (digit) => "abcdefghij"[Number(digit)] ?? "");
const CONTACTS = Array.from({ length: 100 }, (_, nth) => `Contact ${toWord(nth)} has no email`);
const ALL_ERRORS = [...CONTACTS, "CRM is down", "No ink", "No paper"].toSorted();

/** An outage and a rare error, and then a hundred messages with a name in them. */
async function insertCrowd(state: Columns): Promise<void> {
  await insert(state, "<sync>", [...repeat(40, "CRM is down"), ...repeat(6, "No paper")]);
  await insert(state, "report", ["No ink"]);
  await insert(state, "<sync>", [...CONTACTS.slice(0, 20), ...CONTACTS]);
}
const SUMMARY = ["CRM is down", "No ink", "No paper", ...CONTACTS.slice(-2)].toSorted();

const get = (path: string) => browse(fixture).get(path);
const run = (...args: string[]) => runInProcess(args, fixture.url);
const findErrors = (text: string): string[] =>
  text.match(/Contact \w+ has no email|CRM is down|No (ink|paper)/g) ?? [];
const shownErrors = ({ body }: PageResponse): string[] =>
  findErrors(body.match(/<table class="failures".*?<\/table>/gs)?.join() ?? "");

function findLink({ body }: PageResponse, text: string): string | undefined {
  const href = new RegExp(`href="([^"]*)">${text}`).exec(body)?.[1];
  return href && resolveLink("/jobs", href);
}

/** The errors of a page of groups and of all pages after it. */
async function readPages(path: string | undefined): Promise<string[]> {
  if (path === undefined) return [];
  const page = await get(path);
  return [...shownErrors(page), ...(await readPages(findLink(page, "Next errors")))];
}

describe.each([
  ["failed", FAILED, "/jobs?status=failed", []],
  ["retrying", RETRYING, "/jobs?status=queued&retrying=true", ["--retrying"]],
])("the error groups of %s jobs", (kind, state, list, flags) => {
  const summaries = ["/", `${list}&tag=region=eu`, ...(kind === "failed" ? [list] : [])];

  test.each(summaries)("at %s add up a crowd of small groups under its job name", async (path) => {
    await insertCrowd(state);
    const page = await get(path);
    expect(shownErrors(page).toSorted()).toEqual(SUMMARY);
    expect(page.text).toContain("98 more errors in &lt;sync&gt; , with 118 jobs");
    const ofName = await readPages(findLink(page, "98 more errors"));
    expect(ofName.toSorted()).toEqual(ALL_ERRORS.filter((error) => error !== "No ink"));
  });

  test("include the largest and the latest, when many job names fail", async () => {
    await insert(state, "report", repeat(3, "CRM is down"));
    for (const error of CONTACTS.slice(0, 12))
      await insert(state, error.slice(8, 10), [error, error]);
    await insert(state, "mail", ["No ink"]);
    const errors = shownErrors(await get("/"));
    expect(errors).toHaveLength(8);
    expect(errors).toEqual(expect.arrayContaining(["CRM is down", "No ink"]));
  });

  test("are each on exactly one page", async () => {
    await insertCrowd(state);
    const starts = [
      findLink(await get("/"), "All 103 errors"),
      kind === "failed" ? list : findLink(await get(list), "Group by error"),
      `${list}&tag=region=eu`,
    ];
    for (const path of starts) expect((await readPages(path)).toSorted()).toEqual(ALL_ERRORS);
  });

  test.each([
    ["&tag=region=eu", 500],
    ["", 10_000],
  ])("can be reached beyond the sample of the list %j", async (filter, sampleSize) => {
    const later = kind === "retrying" && { available_at: "now() + interval '2 days'" };
    await insert({ ...state, ...later }, "report", CONTACTS.slice(0, 30));
    await insert(state, "report", repeat(sampleSize, "CRM is down"));
    const page = await get(`${list}${filter}&groups=0`);
    expect(shownErrors(page)).toEqual(["CRM is down"]);
    expect(await readPages(findLink(page, "Group by error among more jobs"))).toHaveLength(31);
  });

  test("lead back from a page that has become empty", async () => {
    await insert(state, "report", ["No ink"]);
    const first = findLink(await get(`${list}&groups=20`), "First errors");
    expect(await readPages(first)).toEqual(["No ink"]);
  });

  test.each(["-1", "1.5", "x", "1e30"])("refuse to skip %s groups", async (offset) => {
    expect((await get(`${list}&groups=${offset}`)).status).toBe(400);
  });

  test("are summarized by the failures command, whose advice leads to each of them", async () => {
    await insertCrowd(state);
    let { output } = await run("failures", ...flags);
    const errors = findErrors(output);
    expect(errors.toSorted()).toEqual(SUMMARY);
    expect(output).toContain("98 more errors in <sync>, with 118 jobs");
    for (
      let next;
      (next = /add --offset (\d+)/.exec(output)?.[1]);
      errors.push(...findErrors(output))
    )
      ({ output } = await run("failures", ...flags, "--offset", next));
    expect(errors.toSorted()).toEqual(ALL_ERRORS);
  });
});

test("a list of retrying jobs groups only those that it lists, and not on a refresh", async () => {
  await insertCrowd(RETRYING);
  const path = "/jobs?retrying=true&groups=0";
  expect(await readPages(`${path}&name=report`)).toEqual(["No ink"]);
  expect(await readPages(`${path}&queue=mails`)).toEqual([]);
  expect(await readPages(`${path}&until=2020-01-01`)).toEqual([]);
  expect((await browse(fixture).get(path, REFRESH_HEADERS)).body).toContain(
    'id="groups" data-keep',
  );
});

test("listFailures and the JSON of failures have the latest groups, latest first", async () => {
  await insertCrowd(FAILED);
  const latest = CONTACTS.slice(-20).toReversed();
  expect(findErrors(JSON.stringify(await admin.listFailures(fixture.db)))).toEqual(latest);
  const { output } = await run("failures", "--json");
  expect(findErrors(output)).toEqual(latest);
  expect(JSON.parse(output).omitted).toEqual([
    { name: "<sync>", errors: 82, jobs: 146 },
    { name: "report", errors: 1, jobs: 1 },
  ]);
});

test("status summarizes the retrying groups, and its JSON has the largest", async () => {
  await insertCrowd(RETRYING);
  const { output } = await run("status");
  expect(findErrors(output).toSorted()).toEqual(SUMMARY);
  expect(output).toContain("98 more errors in <sync>, with 118 jobs");
  const { retrying } = JSON.parse((await run("status", "--json")).output);
  expect(retrying.map(({ jobs }: { jobs: number }) => jobs)).toEqual([40, 6, 2, 2, 2, 2, 2, 2]);
});
