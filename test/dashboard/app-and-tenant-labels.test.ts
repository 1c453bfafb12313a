import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import fc from "fast-check";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { addTenantPrefix, splitTenantPrefix } from "../../src/define/tenant.js";
import { openFixture } from "../support/fixture.js";
import { keyAtLimitSql } from "../support/key-at-limit.js";
import { browse, crawl } from "./fixture.js";
import { search } from "./search/results.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const queue = createQueue({
  jobs: {
    plain: defineJob({ payload: z.void() }),
    tagged: defineJob({ payload: z.void(), tags: () => ({}) }),
  },
  context: {
    schema: z.object({ org: z.string(), token: z.string() }).optional(),
    tenant: ({ org }) => org,
  },
});

test("shows the escaped app and environment names in the header and page title", async () => {
  const names = { name: "<i>Acme</title>", environment: "staging" };
  const { body } = await browse(fixture, names).get();
  expect(body).toContain("<title>Overview · &lt;i&gt;Acme&lt;/title&gt; · staging</title>");
  expect(body).toMatch(/<header>.*&lt;i&gt;Acme.*staging.*<\/header>/s);
  expect((await browse(fixture, { environment: "" }).get()).body).toContain(
    "<title>Overview</title>",
  );
  const denied = await browse(fixture, { ...names, authorize: () => false }).get();
  expect(denied.body).not.toMatch(/Acme|staging/);
  expect(() => browse(fixture, { name: "n".repeat(129) })).toThrow("createDashboard(): name");
});

test("the job list shows each job's tenant, but no other context fields", async () => {
  const contextFor = (org: string) => ({ context: { org, token: "secret" } });
  await queue.enqueueNow(fixture.db, "plain", undefined, contextFor("<b>ada"));
  await queue.enqueueNow(fixture.db, "tagged", undefined, contextFor("ben"));
  await queue.enqueueNow(fixture.db, "plain", undefined);
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, context) values ('default', 'unreadable', 'null', '{"org": 7}')`,
  );
  const { text, body } = await browse(fixture, { queue }).get("/jobs?status=queued");
  // The tenant follows the reason why the job is waiting.
  const tenants = [...text.matchAll(/not visible\.\) (.*?) ?default/g)].map(([, tenant]) => tenant);
  expect(tenants).toEqual(["&lt;b&gt;ada", "ben", "", ""]);
  expect(body).toContain('?status=queued&amp;tag=tenant%3Dben">ben</a>');
  expect(body).not.toContain("secret");
  expect((await browse(fixture).get("/jobs?status=queued")).text).not.toContain("Tenant");
});

test("the search finds jobs by their tenant, limit key or tag value, but not by their context", async () => {
  for (const org of ["acme", "acme2"]) {
    const context = { org, token: "secret" };
    await queue.enqueueNow(fixture.db, "tagged", undefined, { context });
    await queue.enqueueNow(fixture.db, "plain", undefined, { context });
    await queue.enqueueNow(fixture.db, "plain", undefined, { context, idempotencyKey: "7" });
  }
  const count = async (text: string, options = {}) =>
    (await search(browse(fixture, options), text)).length;
  expect(await count("acme", { queue })).toBe(3);
  expect(await count("secret", { queue })).toBe(0);
  await fixture.rows(`insert into queue_jobs (queue, name, payload, tags, fair_key)
    values ('default', 'plain', 'null', '{"customer":"ada"}', null), ('default', 'plain', 'null', null, 'ada')`);
  expect(await count("ada")).toBe(2);
});

test("a limit key links to a paginated job list whose bulk actions affect only that key", async () => {
  await fixture.rows(keyAtLimitSql(" a&b", 51));
  await fixture.rows(
    "insert into queue_jobs (queue, name, payload, fair_key) values ('sync', 'sync', '{}', 'a&b'), ('sync', 'sync', '{}', null)",
  );
  const browser = browse(fixture);
  const extractLink = (body: string, link: RegExp): string =>
    `/jobs${link.exec(body)?.[1]?.replaceAll("&amp;", "&")}`;
  const count = async (path: string) => (await browser.get(path)).text.match(/sync #/g)?.length;
  const { body } = await browser.get("/limits");
  const waiting = extractLink(body, /(\?[^"]*limitKey[^"]*)">51</);
  expect(await count(extractLink(body, /(\?[^"]*)">2 of 2</))).toBe(2);
  expect(await count(waiting)).toBe(50);
  expect(await count(extractLink((await browser.get(waiting)).body, /(\?[^"]*)">Next page/))).toBe(
    1,
  );
  expect((await browser.post(`${waiting}&tag=a%3Db`, { action: "cancel:all" })).status).toBe(400);
  expect((await browser.post(waiting, { action: "cancel:all" })).text).toMatch(/^51 /);
  expect(await count("/jobs?status=queued")).toBe(2);
  await fixture.rows(
    "update queue_jobs set status = 'failed', outcome = 'failed', finished_at = now() where status = 'queued'",
  );
  expect(await count("/jobs?status=failed&queue=sync&limitKey=a%26b")).toBe(1);
});

test("listJobIds throws if limitKey is undefined, instead of listing all jobs", async () => {
  const selection = { status: "queued", limitKey: undefined as never } as const;
  await expect(createAdmin({ queue }).listJobIds(fixture.db, selection)).rejects.toThrow(
    "limitKey",
  );
});

test("every page shows a key without its prefix, and with its tenant", async () => {
  const context = { org: "acme", token: "secret" };
  const { id } = await queue.enqueueNow(fixture.db, "plain", undefined, {
    context,
    idempotencyKey: "INV-7",
  });
  await fixture.db.transaction((tx) =>
    queue.schedule(tx, "plain", undefined, { context, key: "INV-7", cron: "0 0 1 1 *" }),
  );
  const allow = ["edit-payload", "delete", "run-schedule"] as const;
  const browser = browse(fixture, { queue, allow, showPayloads: true });
  const pages = [
    ...(await crawl(browser)).values(),
    await browser.post(`/jobs/${id}`, { action: "delete", job: String(id) }),
    await browser.post("/schedules", {
      action: "run-schedule",
      name: "plain",
      key: addTenantPrefix("acme", "INV-7"),
    }),
    await browse(fixture).get("/jobs?status=queued"),
  ].filter(({ text }) => text.includes("INV-7"));
  expect(pages.length).toBeGreaterThan(6);
  for (const { text } of pages) {
    expect(text).not.toContain("tenant:&quot;");
    expect(text).toMatch(/INV-7.*acme/);
  }
});

test("a stored key splits into the key and tenant that formed it", () => {
  const text = fc.string({ unit: fc.constantFrom("a", '"', ":", "\\", "tenant:", "é") });
  fc.assert(
    fc.property(text, text, (key, tenant) => {
      expect(splitTenantPrefix(addTenantPrefix(tenant, key))).toEqual([key, tenant]);
    }),
  );
});
