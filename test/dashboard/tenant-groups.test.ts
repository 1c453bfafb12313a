import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { failureTable } from "../../src/dashboard/overview/failure-table.js";
import { createPaths } from "../../src/dashboard/paths.js";
import { type PageRequest, parseJobsQuery } from "../../src/dashboard/request.js";
import { markupToString } from "../../src/dashboard/ui/html.js";
import { tagColumns } from "../../src/row/insert.js";
import { runInProcess } from "../cli/in-process.js";
import { importRelease, PREVIOUS_VERSION } from "../compatibility/releases.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import {
  BASE_PATH,
  browse,
  formRequest,
  hiddenFields,
  queue,
  REFRESH_HEADERS,
  readResponse,
  resolveLink,
} from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

type Columns = Readonly<Record<string, string>>;

const FAILED = { status: "'failed'", outcome: "'failed'", finished_at: "'2020-01-05Z'" };
const RETRYING = {
  waits_for: "'retry'",
  available_at: "now() + interval '1 day'",
  started_at: "'2020-01-05Z'",
};

async function insert(tenant: string, count: number, state: Columns): Promise<number[]> {
  const columns = {
    queue: "'default'",
    name: "'report'",
    payload: `'{"plan":"pro"}'`,
    attempts: "1",
    created_at: "'2020-01-02Z'",
    last_error: "'Error: no paper'",
    ...tagColumns("jsonb_build_object('tenant', $1::text, 'region', 'eu')"),
    ...state,
  };
  const rows = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (${Object.keys(columns).join()}) select ${Object.values(columns).join()} from generate_series(1, ${count}) returning id::int`,
    [tenant],
  );
  return rows.map(({ id }) => id);
}

const get = (path: string) => browse(fixture, { showPayloads: true }).get(path);
const groupsOf = ({ body }: { body: string }) =>
  /<table class="failures".*?<\/table>/s.exec(body)?.[0] ?? "";
/** The text of the first group's cell with this class. */
const cellOf = (page: { body: string }, name: string) =>
  new RegExp(`<td class="[^"]*${name}">(.*?)</td>`, "s")
    .exec(groupsOf(page))?.[1]
    ?.replaceAll(/<[^>]*>/g, "")
    .trim();
const listLinks = (path: string, markup: string) =>
  [...markup.matchAll(/href="([^"]*jobs\?[^"]*)"/g)].map(([, href = ""]) =>
    resolveLink(path, href),
  );
const shownIds = async (path: string) =>
  new Set((await get(path)).text.match(/(?<=#)\d+/g)?.map(Number));

describe.each([
  ["failed", FAILED, "status=failed"],
  ["retrying", RETRYING, "retrying=true"],
])("a group of %s jobs", (_, state, query) => {
  test("names its main tenants, and links to each one's jobs", async () => {
    const ids = await insert("<a&b> ", 3, state);
    await insert("<a&b> ", 1, { ...state, last_error: "'Error: no ink'" });
    for (const tenant of ["b", "c", "d"]) await insert(tenant, 1, state);
    const page = await get("/");
    expect(cellOf(page, "whose")).toBe("&lt;a&amp;b&gt;  3 b 1 c 1 and 1 other job");
    expect(cellOf(page, "since")).toMatch(/ago 5 Jan 00:00 UTC$/);
    expect(page.text).not.toContain("sample");
    const row =
      groupsOf(page)
        .split("<tr>")
        .find((each) => each.includes("no paper")) ?? "";
    const link = listLinks("/", row).find((each) => each.includes("tag=")) ?? "";
    expect(await shownIds(link)).toEqual(new Set(ids));
    expect(groupsOf(await get(link))).toContain(">3</a>");
  });

  test("lists its other tenants on its own page", async () => {
    for (let n = 1; n <= 23; n++) await insert(`tenant-${n}`, 1, state);
    const [, href = ""] = /href="([^"]*)">and 20 other jobs/.exec(groupsOf(await get("/"))) ?? [];
    const cell = cellOf(await get(resolveLink("/", href)), "whose");
    expect(cell?.match(/tenant-\d+ 1/g)).toHaveLength(23);
  });

  test("comes before a smaller and later one", async () => {
    const time = "finished_at" in state ? "finished_at" : "started_at";
    for (const [n, error] of ["no ink", "no toner", "no paper"].entries())
      await insert("acme", 3 - n, {
        ...state,
        last_error: `'${error}'`,
        [time]: `'2020-02-0${n + 1}Z'`,
      });
    expect(groupsOf(await get(`/jobs?${query}&groups=0`))).toMatch(/no ink.*no toner.*no paper/s);
  });

  test("takes no room on an empty list", async () => {
    expect((await get(`/jobs?${query}&tag=region=eu`)).text).not.toContain("Error groups");
  });

  test("keeps another tag in every link", async () => {
    await insert("acme", 1, state);
    const links = listLinks("/jobs", groupsOf(await get(`/jobs?${query}&tag=region=eu`)));
    expect(new Set(links.map((link) => new URLSearchParams(link).get("tag")))).toEqual(
      new Set(["region=eu"]),
    );
  });

  test("is marked as a sample until all jobs are counted", async () => {
    await insert("acme", 1, { ...state, name: "'mail'" });
    await insert("acme", 499, state);
    await insert("acme", 1, {
      ...state,
      last_error: "'Error: no ink'",
      ...("finished_at" in state && { finished_at: "'2020-01-04Z'" }),
    });
    const path = `/jobs?${query}&tag=region=eu`;
    const page = await get(path);
    expect(cellOf(page, "whose")).toBe("acme 499+");
    expect(cellOf(page, "since")).toBe("unknown 5 Jan 00:00 UTC or earlier");
    expect(page.text.match(/in a sample/g)).toHaveLength(1);
    expect((await get(`${path}&name=mail`)).text).toContain("Group by error");
    expect(cellOf(await get(`${path}&name=mail&count=all`), "whose")).toBe("acme 1");
  });
});

describe("a group whose errors differ in a name", () => {
  async function insertGroup(state: Columns): Promise<void> {
    for (let n = 0; n < 22; n++) {
      const last_error = `'Error: no account for Ivo P${String.fromCharCode(97 + n)}rk'`;
      await insert(n < 5 ? "small" : "large", 1, { ...state, last_error });
    }
  }
  const findTenantLink = async (tenant: string) =>
    listLinks("/", groupsOf(await get("/"))).find((link) => link.includes(tenant)) ?? "";
  const preview = async (path: string, action: string) =>
    (await browse(fixture).post(path, { action, once: "2999-01-01" })).text;

  test.each([
    ["small", 5],
    ["large", 17],
  ])("stays whole among the failed jobs of the %s tenant", async (tenant, jobs) => {
    await insertGroup(FAILED);
    for (const path of [await findTenantLink(tenant), `/jobs?status=failed&tag=tenant=${tenant}`]) {
      expect(cellOf(await get(path), "size")).toBe(String(jobs));
      expect(await preview(path, "requeue:all")).toContain(`${jobs} jobs failed with errors like`);
    }
  });

  test("stays whole in a preview of a tenant's retries", async () => {
    await insertGroup(RETRYING);
    const path = await findTenantLink("small");
    expect(cellOf(await get(path), "size")).toBe("5");
    expect(await preview(path, "cancel:all")).toContain("5 jobs failed with errors like");
  });
});

test("the overview links to the open groups of the last hour", async () => {
  await insert("acme", 1, { ...FAILED, last_error: "'Error: no ink'" });
  await insert("acme", 1, { ...FAILED, finished_at: "now() - interval '1 minute'" });
  const [, href = ""] = /href="([^"]*)">Last hour</.exec((await get("/")).body) ?? [];
  const { body } = await get(resolveLink("/", href));
  expect(body).toMatch(/<details class="groups" open>.*no paper/s);
  expect(body).not.toContain("no ink");
});

describe("the list of due jobs", () => {
  const path = "/jobs?status=queued&phase=due";
  const lineOf = async (filter: string) =>
    /most due jobs: (.*?) \(counted at/.exec((await get(path + filter)).text)?.[1];

  test("names its main tenants, and links to each one's jobs", async () => {
    const ids = await insert("<a&b>", 3, {});
    await insert("b", 2, { name: "'mail'" });
    await insert("c", 4, { queue: "'mails'" });
    await insert("later", 5, RETRYING);
    await insert("busy", 5, { status: "'running'", lease_until: "now() + interval '1 hour'" });
    expect(await lineOf("")).toMatch(/^c 4 \S+ 3 b 2$/);
    expect(await lineOf("&queue=mails")).toBe("c 4");
    expect(await lineOf("&name=mail")).toBe("b 2");
    const { body } = await get(`${path}&queue=default`);
    const [link = ""] = listLinks(path, body.slice(body.indexOf('id="tenants"')));
    expect(link).toContain("queue=default");
    expect(await shownIds(link)).toEqual(new Set(ids));
  });

  test("counts no tenants under another filter, or in a refresh", async () => {
    await insert("acme", 1, {});
    for (const filter of ["&tag=region=eu", "&where=plan=pro", "&since=2020-01-01"])
      expect(await lineOf(filter)).toBeUndefined();
    const { body } = await browse(fixture).get(path, REFRESH_HEADERS);
    expect(body).toContain('<div id="tenants" data-keep></div>');
  });
});

test("a tenant from the context is named too", async () => {
  const app = createQueue({
    jobs: { report: defineJob({ payload: z.null() }) },
    context: { schema: z.object({ org: z.string() }), tenant: ({ org }) => org },
  });
  await app.enqueueNow(fixture.db, "report", null, { context: { org: "acme" } });
  await fixture.rows(
    "update queue_jobs set status = 'failed', outcome = 'failed', finished_at = now()",
  );
  expect((await browse(fixture, { queue: app }).get()).text).toContain("acme 1");
});

test.each([
  [
    ["no ink", "no paper 1", "no paper 2"].map((message, n) => ({
      message,
      at: `2020-01-0${n + 1}T00:00:00Z`,
    })),
    "2 Jan",
  ],
  [[{ at: "never" }], "5 Jan"],
  ["edited", "5 Jan"],
])("retries with the history %j have failed since %s", async (history, day) => {
  await insert("acme", 1, { ...RETRYING, error_history: `'${JSON.stringify(history)}'` });
  expect(cellOf(await get("/"), "since")).toContain(`${day} 00:00 UTC`);
});

const previous = await importRelease(PREVIOUS_VERSION);

describe("a filtered group", () => {
  const filter =
    "tag=tenant=acme&queue=default&name=report&where=plan=pro&since=2020-01-04&until=2020-01-06&enqueuedSince=2020-01-01&enqueuedUntil=2020-01-03";
  const path = `/jobs?status=failed&${filter}`;
  const listQueued = () => createAdmin({ queue }).listJobIds(fixture.db, { status: "queued" });

  /** Inserts two matches, and one neighbour for each filter. */
  async function insertMatches(): Promise<number[]> {
    const ids = await insert("acme", 2, FAILED);
    await insert("globex", 1, FAILED);
    const neighbours: Columns[] = [
      { queue: "'mails'" },
      { name: "'mail'" },
      { payload: "'{}'" },
      { finished_at: "'2020-01-03Z'" },
      { finished_at: "'2020-01-07Z'" },
      { created_at: "'2019-01-01Z'" },
      { created_at: "'2020-01-04Z'" },
      { last_error: "'Error: no ink'", finished_at: "'2020-01-04 12:00Z'" },
    ];
    for (const columns of neighbours) await insert("acme", 1, { ...FAILED, ...columns });
    return ids;
  }

  test.each(["this release", PREVIOUS_VERSION])(
    "keeps every filter when %s receives its form",
    async (release) => {
      const ids = await insertMatches();
      const page = await get(path);
      const groups = groupsOf(page);
      expect(await shownIds(listLinks(path, groups)[0] ?? "")).toEqual(new Set(ids));
      const [, target = "", action = ""] =
        /action="([^"]*)".*?name="action" value="([^"]*)"/s.exec(groups) ?? [];
      const options = {
        db: fixture.db,
        basePath: BASE_PATH,
        authorize: () => true,
        showPayloads: true,
      };
      const jobs = { report: previous.queue.defineJob({ payload: z.unknown() }) };
      const dashboard =
        release === PREVIOUS_VERSION
          ? previous.dashboard.createDashboard({
              ...options,
              queue: previous.queue.createQueue({ jobs }),
            })
          : createDashboard({ ...options, queue });
      const post = async (fields: Columns) =>
        readResponse(
          await dashboard(
            formRequest(resolveLink(path, target), fields, { "sec-fetch-site": "same-origin" }),
          ),
        );
      const preview = await post({ ...hiddenFields(page, ">Requeue 2<"), action });
      await post({ ...hiddenFields(preview, "confirmed"), confirmed: "yes" });
      expect(new Set(await listQueued())).toEqual(new Set(ids));
    },
  );

  // The page prints the command only beyond 100,000 failed jobs, so this renders the table alone.
  test("keeps every filter in its printed command", async () => {
    const ids = await insertMatches();
    const url = new URL(`https://app.example${path}&count=all`);
    const request = {
      paths: createPaths("/")(url),
      query: url.searchParams,
      tables: queue.tables,
      appQueue: { jobs: {} },
      mayAct: true,
      now: new Date(),
    } as PageRequest;
    const found = await createAdmin({ queue }).listFailures(fixture.db, { limit: 1 });
    const groups = found.groups.map((group) => ({ ...group, isAtLeast: true, tenants: [] }));
    const table = failureTable(
      request,
      { ...found, groups, omitted: [] },
      "errors",
      parseJobsQuery(url.searchParams),
    );
    const [, command = ""] = /<code>.*? (requeue .*?)<\/code>/.exec(markupToString(table)) ?? [];
    await runInProcess([...command.replaceAll(/&#?\w+;/g, "").split(" "), "--yes"], fixture.url);
    expect(new Set(await listQueued())).toEqual(new Set(ids));
  });
});

test("the overview's chart adds up all jobs, and shows the day if an error has lasted over an hour", async () => {
  const failed = { ...FAILED, finished_at: "now()" };
  await insert("acme", 2, failed);
  await insert("globex", 1, { ...failed, name: "'mail'" });
  await insert("globex", 4, { ...failed, status: "'done'", outcome: "'done'" });
  expect((await get("/")).text).toContain("All jobs per minute ( UTC ) 4 done 3 failed");
  await insert("acme", 1, FAILED);
  expect((await get("/")).text).toContain("All jobs per hour");
  expect((await get("/?period=hour")).text).toContain("All jobs per minute");
});

test("a queue with one kind of job takes one row", async () => {
  await insert("acme", 1, FAILED);
  expect((await get("/")).text).toContain("default report 0");
  await insert("acme", 1, { ...FAILED, name: "'mail'" });
  expect((await get("/all-queues")).body.match(/<tr class="part">/g)).toHaveLength(2);
  expect((await get("/")).body).not.toContain('<tr class="part">');
});
