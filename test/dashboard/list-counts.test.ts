/** The counts, search field and chips of the lists. */
import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, expect, test } from "vitest";
import { tagColumns } from "../../src/row/insert.js";
import { openFixture } from "../support/fixture.js";
import { browse, type PageResponse, REFRESH_HEADERS, resolveLink } from "./fixture.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

beforeAll(async () => {
  const { tags, tag_hashes } = tagColumns("jsonb_build_object('tenant', tenant)");
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, tags, tag_hashes, status, outcome, finished_at, lease_until)
     select queue, name, jsonb_build_object('a', n % 2, 'b', 2), ${tags}, ${tag_hashes}, status, outcome, at::timestamptz,
       case when status = 'running' then now() + interval '1 hour' end
     from (values
       (10002, 'default', 'report', 'beta', 'done', 'done', '2020-03-01'),
       (60, 'mails', 'mail', 'acme', 'done', 'done', '2020-01-01'),
       (120, 'mails', 'mail', 'acme', 'failed', 'failed', '2020-01-01'),
       (3, 'default', 'report', 'beta', 'failed', 'failed', '2020-03-01'),
       (70, 'mails', 'mail', 'beta', 'queued', null, null),
       (2, 'default', 'report', 'acme', 'running', null, null)
     ) as kind (jobs, queue, name, tenant, status, outcome, at), generate_series(1, jobs) as n`,
  );
});

async function open(path: string, showPayloads = true): Promise<PageResponse> {
  const page = await browse(fixture, { showPayloads }).get(path);
  const location = page.headers.get("location");
  return location === null ? page : open(resolveLink(path, location), showPayloads);
}

const readTotal = ({ body }: PageResponse) => /([\d,+]+) in total/.exec(body)?.[1];
const readChips = ({ body }: PageResponse) =>
  Array.from(
    body.matchAll(/class="chip" href="([^"]*)".*?<bdi>(.*?)<\/bdi>/g),
    ([, href = "", text = ""]) => ({ href, text }),
  );
const chipTexts = (page: PageResponse): string[] => readChips(page).map(({ text }) => text);

const TABS = ["all", "queued", "running", "failed", "done", "cancelled"];

test.each([
  ["/recent?", "10,195+ 70 2 123 10,000+ 0", "10,195+", "10,257"],
  ["/jobs?status=done&name=mail", "250 70 0 120 60 0", "60", "60"],
  ["/jobs?status=done&queue=mails", "240+ 70 0 120 50+ 0", "50+", "60"],
  ["/jobs?status=failed&queue=mails", "190+ 70 0 120 - 0", "120", "120"],
  ["/jobs?queue=mails&name=report", "- 0 0 0 - 0", "0", "0"],
  ["/jobs?limitKey=none", "- 0 0 0 - 0", "0", "0"],
  ["/jobs?status=done&until=2020-02-01", "180 0 0 120 60 0", "60", "60"],
  ["/jobs?tag=tenant=acme&name=mail", "180 0 0 120 60 0", "180", "180"],
  ["/jobs?status=done&tag=tenant=beta", "2,073+ 70 0 3 2,000+ 0", "2,000+", "10,002"],
  ["/jobs?status=failed&where=a=1", "- - - 50+ - -", "50+", "62"],
  ["/recent?name=report&tag=tenant=acme&where=b=2", "2 0 2 0 0 0", "2", "2"],
  ["/recent?name=mail&phase=due", "250 70 0 120 60 0", "70", "70"],
  ["/jobs?status=queued&phase=due&queue=mails", "190+ 70 0 120 - 0", "70", "70"],
])("%s counts %s, and never shows a part as the whole", async (path, states, total, exact) => {
  const page = await open(path);
  const tabs = [...page.body.matchAll(/<\/i>(\w+) <span>([^<]*)/g)];
  expect(tabs.map(([, tab = "", count]) => `${tab.toLowerCase()} ${count || "-"}`)).toEqual(
    states.split(" ").map((count, index) => `${TABS[index]} ${count}`),
  );
  expect(readTotal(page)).toBe(total);
  const link = /href="([^"]*)">Count them/.exec(page.body)?.[1];
  expect(readTotal(link === undefined ? page : await open(resolveLink(path, link)))).toBe(exact);
});

test("a live refresh of a tag's failed list neither groups nor counts", async () => {
  const findCostlyStatements = async (headers = {}): Promise<readonly string[]> => {
    const sent: string[] = [];
    const db = drizzle(fixture.pool, { logger: { logQuery: (text) => void sent.push(text) } });
    const path = "/jobs?status=failed&tag=tenant=acme&count=all";
    expect((await browse(fixture, { db }).get(path, headers)).body).toContain('<tr id="job-');
    return sent.flatMap((text) => /(?<=::text as )(?:failures|counts)\b/.exec(text) ?? []);
  };
  expect(await findCostlyStatements()).toEqual(["counts", "counts", "failures"]);
  expect(await findCostlyStatements(REFRESH_HEADERS)).toEqual([]);
});

test("a live refresh keeps a total that it has not counted, and updates one that it has", async () => {
  const refresh = (path: string) => browse(fixture).get(path, REFRESH_HEADERS);
  const { body, text } = await refresh("/jobs?status=failed");
  expect(body).toContain('<p class="total" data-keep>');
  expect(text).toContain("All matching:");
  expect(readTotal(await refresh("/jobs?status=failed&name=report"))).toBe("3");
});

test("the last page is not taken for the total", async () => {
  const next = /rel="next" href="([^"]*)"/.exec((await open("/jobs?where=a=1")).body)?.[1] ?? "";
  const path = resolveLink("/jobs", next);
  expect(readTotal(await open(path))).toBe("62");
  expect(readTotal(await open(path.replace("&seen=50", "")))).toBe("12+");
});

test.each([
  ["/search?q=payload.a=1", ["payload:a=1"]],
  ["/search?q=payload:a=1 payload:b=2", ["payload:a=1", "payload:b=2"]],
  ["/search?q=name:mail acme status:failed", ["status:failed", "name:mail"]],
  [
    "/jobs?status=failed&where=a=1&q=tenant:acme payload:b=2",
    ["status:failed", "tenant:acme", "payload:a=1", "payload:b=2"],
  ],
  ["/recent?name=report&q=1", ["name:report"]],
])("%s finds jobs, with the chips %j", async (path, chips) => {
  const page = await open(path);
  expect(chipTexts(page)).toEqual(chips);
  expect(page.body).toContain('<tr id="job-');
});

test.each(["q=name:mail name:report", "tag=tenant=acme&q=tag:a=1", "limitKey=a&q=tenant:acme"])(
  "refuses %s instead of dropping a filter",
  async (query) => {
    expect(await open(`/recent?${query}`)).toMatchObject({
      status: 400,
      text: expect.stringContaining("Remove"),
    });
  },
);

test.each([
  [
    "status=failed&name=<i>&queue=b&tag=c=d&where=e=1 f=2&error=ab&since=2020-01-01&until=2020-01-02",
    9,
  ],
  [
    "status=queued&limitKey=a&phase=due&retrying=false&enqueuedSince=2020-01-01&enqueuedUntil=2020-01-02",
    6,
  ],
])("each chip after the state of %s removes only its own filter", async (query, count) => {
  const page = await open(`/jobs?${query}`);
  expect(page.body).not.toContain("<i>");
  expect(chipTexts(page)).toHaveLength(count);
  for (const [index, { href }] of [...readChips(page).entries()].slice(1))
    expect(chipTexts(await open(resolveLink("/jobs", href)))).toEqual(
      chipTexts(page).toSpliced(index, 1),
    );
});

test.each([
  "phase:2",
  "retrying:yes",
  "since:launch",
  "since:1h until:2h",
  "tag:vip",
  "tag:=a",
  "payload:a..b=1",
  "behind:x",
  "status:failed phase:due",
  `name:${"n".repeat(1_500)}`,
])("text that is an invalid filter can still be looked up (%#)", async (text) => {
  for (const path of ["/search", "/recent"])
    expect(await open(`${path}?q=${text}`)).toMatchObject({
      status: 400,
      text: expect.stringContaining("Search for it as text"),
    });
});

test.each(["/search?", "/recent?count=all&"])(
  "%s reveals nothing of hidden payloads",
  async (path) => {
    const guess = await open(`${path}q=b=2`, false);
    expect(guess.text).toContain("Payloads are hidden");
    expect(guess.body).not.toContain('<tr id="job-');
    const explicit = await open(`${path}q=payload.b=2`, false);
    expect(explicit).toMatchObject({
      status: 400,
      text: expect.stringContaining("Payloads are hidden"),
    });
    expect(explicit.body).not.toContain('<tr id="job-');
    expect((await open(`${path}q=mail&where=b=2`, false)).status).toBe(403);
  },
);
