/** Paging through a list, and the filters that imply its state. */
import { afterAll, beforeAll, expect, test } from "vitest";
import { tagColumns } from "../../src/row/insert.js";
import { openFixture } from "../support/fixture.js";
import { browse, type PageResponse, resolveLink } from "./fixture.js";

const fixture = await openFixture();
afterAll(() => fixture.close());
const browser = browse(fixture, { showPayloads: true });

beforeAll(async () => {
  const { tags, tag_hashes } = tagColumns("jsonb_build_object('tenant', tenant)");
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, tags, tag_hashes, status, outcome, finished_at, lease_until, waits_for, attempts, last_error)
     select queue, name, '{"plan":"pro"}', ${tags}, ${tag_hashes}, status, outcome, case when outcome is not null then now() end,
       case when status = 'running' then now() + interval '1 hour' end, case when status = 'queued' then 'retry' end, 1, 'Error: no ink'
     from (values
       (2154, 'default', 'report', 'beta', 'done', 'done'),
       (154, 'mails', 'mail', 'acme', 'failed', 'failed'),
       (154, 'mails', 'mail', 'acme', 'queued', null),
       (77, 'mails', 'mail', 'acme', 'running', null),
       (77, 'default', 'mail', 'acme', 'running', null)
     ) as kind (jobs, queue, name, tenant, status, outcome), generate_series(1, jobs)`,
  );
});

type OpenPage = PageResponse & { readonly path: string };

async function open(path: string): Promise<OpenPage> {
  const page = await browser.get(path);
  const location = page.headers.get("location");
  return location === null ? { ...page, path } : open(resolveLink(path, location));
}

async function follow({ body, path }: OpenPage, text: string): Promise<OpenPage | undefined> {
  const href = new RegExp(`href="([^"]*)">${text}<`).exec(body)?.[1];
  return href === undefined ? undefined : open(resolveLink(path, href));
}

/** A page, and those to which a link leads from one to the next. */
const walk = async (page: OpenPage | undefined, text: string): Promise<OpenPage[]> =>
  page === undefined ? [] : [page, ...(await walk(await follow(page, text), text))];

const readTotal = (page?: OpenPage) => /([\d,+]+) in total/.exec(page?.body ?? "")?.[1];
const readIds = ({ body }: OpenPage) => body.match(/(?<=<tr id="job-)\d+/g) ?? [];

test.each([
  ["/jobs?status=failed", "154 154 154 154"],
  ["/jobs?status=failed&where=plan=pro", "50+ 100+ 150+ 154"],
  ["/jobs?status=failed&where=plan=pro&count=all", "154 154 154 154"],
  ["/jobs?retrying=true", "50+ 100+ 150+ 154"],
  ["/jobs?retrying=true&tag=tenant=acme", "50+ 100+ 150+ 154"],
  ["/jobs?phase=leased", "50+ 100+ 150+ 154"],
  ["/recent?queue=mails&where=plan=pro", "50+ 100+ 150+ 200+ 250+ 300+ 350+ 385"],
])("the pages of %s have the totals %s, and lead back", async (path, totals) => {
  const pages = await walk(await open(path), "Next page");
  expect(pages.map(readTotal).join(" ")).toBe(totals);
  const back = (await walk(pages.at(-1), "Previous page")).toReversed();
  expect(back.map(readIds)).toEqual(pages.map(readIds));
  expect(back.map(readTotal).join(" ")).toBe(totals);
});

test.each(["/jobs?status=done&tag=tenant=beta", "/recent?tag=tenant=beta"])(
  "the pages of %s keep an exact count, and counting keeps the page",
  async (path) => {
    const first = await open(path);
    const second = (await follow(first, "Next page")) ?? first;
    expect([first, second].map(readTotal)).toEqual(["2,000+", "2,000+"]);
    const counted = (await follow(first, "Count them")) ?? first;
    const pages = [await follow(counted, "Next page"), await follow(second, "Count them")];
    expect(pages.map(readTotal)).toEqual(["2,154", "2,154"]);
    expect(pages.map((page) => page && readIds(page))).toEqual([second, second].map(readIds));
  },
);

test("a long walk forgets its earliest pages, so that its URLs stay short", async () => {
  const pages = await walk(await open("/jobs?status=done&name=report&where=plan=pro"), "Next page");
  expect(readTotal(pages.at(-1))).toBe("2,154");
  expect(Math.max(...pages.map(({ path }) => path.length))).toBeLessThan(4_100);
  expect((await follow(pages[43] as OpenPage, "Previous page"))?.body).toContain("2,150+ in total");
});

test.each(["seen=x&back=", "seen=-1&back=x", "seen=1e9&back=1"])(
  "a page with %s has neither a total nor a previous page",
  async (position) => {
    const [, , , last] = await walk(await open("/jobs?retrying=true"), "Next page");
    const page = await open(String(last?.path).replace(/seen=.*/, position));
    expect([readTotal(page), await follow(page, "Previous page")]).toEqual(["4+", undefined]);
  },
);

test.each([
  ["/search?q=retrying:true", "Retrying jobs", "Group by error", "cancel:all"],
  ["/recent?q=retrying:true+name:mail", "Retrying jobs", "Group by error", "cancel:all"],
  ["/recent?retrying=true&before=9", "Retrying jobs", "Group by error", "run-now:all"],
  ["/recent?retrying=true&tag=tenant=acme", "Retrying jobs", "Error groups", "cancel:all"],
  ["/search?q=phase:due", "Due jobs", "Tenants with the most", "cancel:all"],
  ["/recent?phase=leased", "Leased jobs", "Running", "cancel:all"],
  ["/recent?status=Failed", "Failed jobs", "Error groups", "requeue:all"],
  ["/recent?error=ID", "Failed jobs", "This error", "requeue:all"],
  ["/jobs?tag=tenant=acme&error=ID", "Failed jobs", "This error", "requeue:all"],
])("%s is the list of its state", async (path, title, summary, action) => {
  const error = /error=(\w+)/.exec((await open("/jobs")).body)?.[1] ?? "";
  const { body } = await open(path.replace("ID", error));
  expect(body).toContain(`>${title}</h1>`);
  expect(body).toContain(summary);
  expect(body).toContain(`value="${action}"`);
});
