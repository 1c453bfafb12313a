import { createDashboard } from "drizzle-queue/dashboard";
import { afterAll, beforeAll, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { insertFinished, queue } from "./fixture.js";

let fixture: Fixture;
let id: number | undefined;
beforeAll(async () => {
  fixture = await openFixture();
  [id] = await insertFinished(fixture, "failed", 1);
});
afterAll(() => fixture.close());

/** A dashboard behind a proxy or router that rewrites the path prefix `outside` to `inside`. */
interface Mount {
  readonly basePath: string;
  readonly outside: string;
  readonly inside: string;
}

/**
 * Crawls all links from `start`, and returns the HTTP status of each path relative to `outside`.
 */
async function visitAll(start: string, { basePath, outside, inside }: Mount) {
  const dashboard = createDashboard({ queue, db: fixture.db, basePath, authorize: () => true });
  const statuses: Record<string, number> = {};
  const pending = [new URL(start, "https://app.example")];
  for (let url = pending.pop(); url !== undefined; url = pending.pop()) {
    const subpath = url.pathname.startsWith(outside)
      ? url.pathname.slice(outside.length)
      : url.href;
    if (subpath in statuses) continue;
    const forwarded = new Request(new URL(`${inside}${subpath}` || "/", url));
    const response = await dashboard(forwarded);
    statuses[subpath] = response.status;
    for (const [, href = ""] of (await response.text()).matchAll(/<a[^>]* href="([^"]+)"/g))
      pending.push(new URL(href.replaceAll("&amp;", "&"), url));
  }
  return statuses;
}

const QUEUE = "/admin/queue";

test.each<[how: string, start: string, mount: Mount]>([
  ["unchanged", QUEUE, { basePath: QUEUE, outside: QUEUE, inside: QUEUE }],
  ["unchanged, on a dedicated host", "/", { basePath: "/", outside: "", inside: "" }],
  [
    "with an outer prefix stripped",
    `/a${QUEUE}`,
    { basePath: QUEUE, outside: `/a${QUEUE}`, inside: QUEUE },
  ],
  [
    "with part of basePath stripped",
    `/a${QUEUE}`,
    { basePath: `/a${QUEUE}`, outside: `/a${QUEUE}`, inside: QUEUE },
  ],
  ["with all of basePath stripped", QUEUE, { basePath: QUEUE, outside: QUEUE, inside: "" }],
  ["with a rewritten prefix", "/ops/", { basePath: QUEUE, outside: "/ops", inside: QUEUE }],
])("all links work when a proxy forwards the path %s", async (_, start, mount) => {
  const statuses = await visitAll(start, mount);
  expect(statuses).toMatchObject({
    "/": 200,
    "/jobs": 200,
    "/schedules": 200,
    [`/jobs/${id}`]: 200,
  });
  expect(Object.values(statuses).every((status) => status === 200)).toBe(true);
});

/** The title of each page that links lead to, and the type of each file that a page loads. */
async function findTitles(basePath: string, stripped: string): Promise<string[]> {
  const dashboard = createDashboard({ queue, db: fixture.db, basePath, authorize: () => true });
  const titles = new Set<string>();
  const links = new Set([`https://app.example${basePath}/`]);
  for (const link of links) {
    const response = await dashboard(new Request(link.replace(`example${stripped}`, "example")));
    const body = await response.text();
    titles.add(/<title>(.*?)</.exec(body)?.[1] ?? String(response.headers.get("content-type")));
    for (const [, href = ""] of body.matchAll(/ (?:href|src)="([^"]+)"/g))
      if (!/#|since|counts|^data:/.test(href))
        links.add(new URL(href.replaceAll("&amp;", "&"), link).href);
  }
  return [...titles].sort();
}

test.each([
  ["/admin/jobs", "/admin/jobs"],
  ["/admin/jobs", "/admin"],
  ["/admin/jobs", ""],
  ["/jobs", "/jobs"],
  ["/ops/workers", "/ops/workers"],
  ["/ops/schedules", "/ops/schedules"],
  ["/activity", "/activity"],
])("every page is reached at %s, if a proxy strips '%s'", async (basePath, stripped) => {
  const expected = await findTitles(QUEUE, "");
  expect(expected).toEqual(expect.arrayContaining(["Failed jobs", "Workers", `report #${id}`]));
  expect(await findTitles(basePath, stripped)).toEqual(expected);
});

test("a list's usual address works after a proxy has stripped /admin/jobs", async () => {
  const options = { queue, db: fixture.db, basePath: "/admin/jobs", authorize: () => true };
  const response = await createDashboard(options)(new Request("https://a.b/jobs?status=failed"));
  expect(await response.text()).toContain("<title>Failed jobs");
});
