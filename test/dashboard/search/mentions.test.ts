/** The search for mentions without JavaScript, and on the command line. */
import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { openFixture } from "../../support/fixture.js";
import { browse, type PageResponse, resolveLink } from "../fixture.js";

const fixture = await openFixture();
afterAll(() => fixture.close());
beforeAll(() =>
  fixture.rows(
    `insert into queue_jobs (id, queue, name, payload) overriding system value
     select id, 'default', name, payload::jsonb from (values
       (1, 'mailReceipt', '{"orderId":8812}'),
       (2, 'charge', '{"<i>":"ORD-8812 <b>\\u001b"}'),
       (3, 'sendReceipt', '{"orderId":8812}'),
       (4, 'sendReceipt', '{"orderId":88120}'),
       (8812, 'charge', '{}')
     ) as job (id, name, payload)
     union all select n, 'default', 'charge', '"common"' from generate_series(101, 160) as n`,
  ),
);

const payload = z.unknown();
const queue = createQueue({
  jobs: {
    sendReceipt: defineJob({ payload, earlierNames: ["mailReceipt"] }),
    charge: defineJob({ payload }),
  },
});
const browser = browse(fixture, { queue, showPayloads: true });
const readIds = ({ body }: PageResponse): number[] =>
  (body.match(/(?<=<tr id="mention-)\d+/g) ?? []).map(Number);

async function followLinks(path: string): Promise<readonly PageResponse[]> {
  const page = await browser.get(path);
  const href = /rel="next" href="([^"]*)"/.exec(page.body)?.[1];
  return [page, ...(href === undefined ? [] : await followLinks(resolveLink(path, href)))];
}

test.each([
  ["/search?q=8812", [3, 2, 1]],
  ["/search?q=order 8812", [3, 1]],
  ["/search?q=ord-8812", [2]],
  ["/search?q=ord-8812,", [2]],
  ["/search?q=sendReceipt 8812", [3]],
  ["/search?q=8812 name:sendReceipt", [3, 1]],
  ["/search?q=status:queued charge 8812", [2]],
  ["/search?q=status:failed 8812", []],
  ["/search?q=881", []],
  ["/search?q=common", Array.from({ length: 60 }, (_, nth) => 160 - nth)],
])("the links of %s lead to its mentions", async (path, ids) => {
  const pages = await followLinks(path);
  expect(pages.flatMap(readIds)).toEqual(ids);
  expect(pages.at(-1)?.text).toContain("Searched back to the oldest job.");
  for (const { body } of pages) expect(body).not.toContain('method="post"');
});

test("shows the exact match without a scan, and then each matching field as text", async () => {
  const [first, second] = await followLinks("/search?q=8812");
  expect(first?.text).toMatch(/charge #8812.*Jobs that mention 8812 Search for mentions/);
  expect(second?.text).toMatch(/orderId : 8812.*&lt;i&gt; : ORD-8812 &lt;b&gt;/);
});

test("without showPayloads, searches everything but the payloads", async () => {
  const find = (q: string) => browse(fixture).get(`/search?q=${q}&mentions=newest`);
  expect((await find("8812")).text).toMatch(/Payloads are hidden.*None found/);
  expect(readIds(await find("sendReceipt"))).toEqual([4, 3]);
  expect((await find("sendReceipt")).body).not.toContain("orderId");
});

test.each(["q=a&mentions=x", "q=a&mentions=", "q=a&mentions=1.5", "q=%00&mentions=newest"])(
  "refuses %s",
  async (query) => {
    expect((await browser.get(`/search?${query}`)).status).toBe(400);
  },
);

const run = (line: string) => runInProcess(line.split(" "), fixture.url);

test.each([
  ["8812", [3, 2, 1], null],
  ["8812 --name charge", [2], null],
  ["orderId=8812", [3, 1], null],
  ["8812 --limit 2", [3, 2], "2"],
  ["8812 --after 2", [1], null],
])("jobs --mentions %s lists %j", async (flags, ids, next) => {
  const { output } = await run(`jobs --json --mentions ${flags}`);
  expect(JSON.parse(output)).toMatchObject({ jobs: ids.map((id) => ({ id })), next });
});

test.each(["", " --json"])("jobs --mentions%s shows fields only with --payload", async (flag) => {
  expect((await run(`jobs --mentions 8812${flag}`)).output).not.toMatch(/orderId|ORD/);
  const { output } = await run(`jobs --mentions 8812 --payload${flag}`);
  expect(output).toMatch(/orderId.*8812.*ORD-8812/s);
  expect(output).not.toContain("\u001b");
});

test.each([
  ["jobs --mentions 8812 --status failed", "Put filters in its text"],
  ["jobs --mentions name:Pat", "has only filters"],
  ["jobs --mentions=", "The search text must"],
  ["cancel --mentions 8812 --yes", "--mentions"],
  ["requeue --mentions 8812 --yes", "--mentions"],
])("%s is refused", async (line, error) => {
  expect(await run(line)).toMatchObject({ code: 2, errors: expect.stringContaining(error) });
});

test("job points to the search if a number is not an id", async () => {
  const { output, errors } = await run("job 88120");
  expect(output + errors).toMatch(/drizzle-queue jobs .*--mentions 88120/);
});

test("a search for several words offers each alone", async () => {
  expect((await browser.get("/search?q=8812 acme")).text).toContain(
    "A job must have every word. You can also search for 8812 or acme alone",
  );
});
