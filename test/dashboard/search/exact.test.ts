import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { openPageCountingSession } from "../../support/pages-read.js";
import { browse, insertFinished } from "../fixture.js";
import { search as searchAll, searchPath } from "./results.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const queue = createQueue({
  jobs: {
    invoice: defineJob({ payload: z.unknown(), tags: () => ({ customer: "acme" }) }),
    unique: defineJob({ payload: z.string(), idempotencyKey: (key) => key, keepKey: "while open" }),
    sync: defineJob({
      payload: z.any(),
      debounce: { key: (key) => key, delay: { minutes: 1 }, maxDelay: { minutes: 5 } },
    }),
  },
  context: { schema: z.string().optional(), tenant: (tenant) => tenant },
});
const admin = createAdmin({ queue });

/** The default dashboard of the fixture defines none of these jobs, like a plain `studio`. */
const search = async (q: string): Promise<string> =>
  (await browse(fixture).get(searchPath(q))).text;
const listedIds = (text: string): number[] => (text.match(/(?<=[a-z] #)\d+/g) ?? []).map(Number);
const finish = (id: number, outcome: string): Promise<unknown> =>
  fixture.rows(
    "update queue_jobs set status = $2, outcome = $2, finished_at = now() where id = $1",
    [id, outcome],
  );
const enqueueKey = async (idempotencyKey: string, context?: string): Promise<number> =>
  (await queue.enqueueNow(db, "invoice", {}, { idempotencyKey, ...(context && { context }) })).id;

/** Adds enough newer jobs that the search can find the earlier ones only through an index. */
const addNewerJobs = (count = 10_000): Promise<unknown> =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, idempotency_key, status, outcome, finished_at)
     select 'default', 'invoice', '{}', 'INV-7-' || n, 'done', 'done', now() from generate_series(1, ${count}) as n`,
  );

describe("search", () => {
  test("finds a job in any state by its id, key or tag", async () => {
    const ids = [await enqueueKey("a=b"), await enqueueKey("<b>"), await enqueueKey(" c ")];
    await finish(Number(ids[1]), "cancelled");
    expect(listedIds(await search("a=b"))).toEqual([ids[0]]);
    expect(listedIds(await search(" <b> "))).toEqual([ids[1]]);
    expect(listedIds(await search(" c "))).toEqual([ids[2]]);
    expect(listedIds(await search(`${ids[2]}`))).toEqual([ids[2]]);
    expect(listedIds(await search("customer=acme"))).toEqual(ids.toReversed());
    expect((await browse(fixture).get("/search?q=%3Cb%3E")).body).not.toContain("<b>");
  });

  test.each(["%", "=", "[]", "[{}]", "99999999999999999999", "\\", 'tenant:"', "secret"])(
    "%s matches nothing",
    async (text) => {
      await queue.enqueueNow(db, "invoice", "secret", { idempotencyKey: "k", context: "a" });
      expect(await search(text)).toContain("No job has this as its id");
    },
  );

  test.each(["%00", "x".repeat(2_001)])("rejects text that cannot be a key (%#)", async (text) => {
    expect((await browse(fixture).get(`/search?q=${text}`)).status).toBe(400);
  });

  test("finds an old key of every tenant or of one, and reads few pages", async () => {
    const tenants = ["acme", 'b":c', "zeta"];
    const ids: number[] = [];
    for (const tenant of tenants) {
      for (const other of ["A", "z", "я"]) await enqueueKey(other, tenant);
      ids.push(await enqueueKey("INV-7", tenant));
    }
    await addNewerJobs(60_000);
    await fixture.rows(`insert into queue_processed_keys (job_id, name, idempotency_key)
      select id, name, idempotency_key from queue_jobs where outcome = 'done'; analyze`);
    expect(listedIds(await search("INV-7"))).toEqual(ids.toReversed());
    expect(listedIds(await search(String.raw`INV-7 tenant:"b\":c"`))).toEqual([ids[1]]);
    for (const [table, maxPages] of Object.entries({ queue_jobs: 800, queue_processed_keys: 60 })) {
      const session = openPageCountingSession(fixture, table);
      const get = () => browse(fixture, { db: session.db }).get("/search?q=INV-7");
      const pages = await session.countPagesRead(get);
      await session.close();
      expect(pages, table).toBeLessThan(maxPages);
    }
  });

  test.each([
    ["doc-1", "doc-1"],
    [4711, "4711"],
    [["doc", 1], '["doc", 1]'],
  ])("finds the debounce key %j, also after the job has failed", async (key, text) => {
    const { id } = await queue.enqueueNow(db, "sync", key, { context: "acme" });
    await queue.enqueueNow(db, "sync", "other", { context: "acme" });
    expect(listedIds((await browse(fixture, { queue }).get(searchPath(text))).text)).toEqual([id]);
    await finish(id, "failed");
    expect(await searchAll(browse(fixture), text)).toEqual([id]);
  });

  test("finds the jobs whose key a later job took over", async () => {
    const done = (await queue.enqueueNow(db, "unique", "k")).id;
    await finish(done, "done");
    await fixture.rows(`insert into queue_processed_keys (job_id, name, idempotency_key, result)
      values (${done}, 'unique', 'k', '"secret"')`);
    await addNewerJobs();
    const failed = (await queue.enqueueNow(db, "unique", "k")).id;
    await finish(failed, "failed");
    const { id } = await queue.enqueueNow(db, "unique", "k");
    expect(await searchAll(browse(fixture), "k")).toEqual([id, done, failed]);
    await fixture.rows(`delete from queue_jobs where id = ${done}`);
    expect(await search("k")).toContain(`unique #${done} Key k Pruned. done`);
  });

  test("shows the outcome of a pruned or deleted job, but not its result", async () => {
    const id = await enqueueKey("INV-7", "acme");
    await finish(id, "failed");
    await admin.deleteJob(db, id);
    for (const text of ["INV-7", String(id)])
      expect(await search(text)).toMatch(
        /INV-7 \(tenant acme\) Deleted\. Its key is still in use\. failed/,
      );
    for (const [filter, isShown] of [
      ["tenant:acme", true],
      ["status:failed name:invoice", true],
      ["tenant:beta", false],
      ["status:done", false],
      ["queue:default", false],
    ] as const)
      expect((await search(`${id} ${filter}`)).includes("Deleted."), filter).toBe(isShown);
    // The pruned job's id now belongs to an unrelated job.
    const reused = await enqueueKey("unrelated");
    await fixture.rows(`insert into queue_processed_keys (job_id, name, idempotency_key, result)
      values (${reused}, 'former', 'INV-8', '"secret"')`);
    const text = await search("INV-8");
    expect(text).toContain(`former #${reused} Key INV-8 Pruned. Its key is still in use. done`);
    expect(text).not.toMatch(/secret|unrelated/);
  });
});

describe("lists", () => {
  test.each(["/recent", "/jobs?status=queued", "/jobs?tag=customer%3Dacme", "/search?q=INV-7"])(
    "%s shows the key, and the payload only with showPayloads",
    async (path) => {
      const payload = `<i>secret${"😀".repeat(200)}`;
      await queue.enqueueNow(db, "invoice", payload, { idempotencyKey: "INV-7" });
      const hidden = await browse(fixture).get(path);
      expect(hidden.text).toContain("Key INV-7");
      expect(hidden.body).not.toContain("secret");
      const shown = await browse(fixture, { showPayloads: true }).get(path);
      expect(shown.text).toMatch(/secret😀{110}…/u);
      expect(shown.body).not.toContain("<i>");
    },
  );

  test("a large payload is not read", async () => {
    await fixture.rows(`insert into queue_jobs (queue, name, payload)
      select 'default', 'report', to_jsonb(string_agg(md5(n::text), '')) from generate_series(1, 30000) as n`);
    const { text } = await browse(fixture, { showPayloads: true }).get("/recent");
    expect(text).toContain("(large payload)");
  });

  test("recent jobs can be filtered, and a rare match is found by searching further", async () => {
    const [failed] = await insertFinished(fixture, "failed", 1);
    const tagged = await enqueueKey("k");
    const { id: mail } = await queue.enqueueNow(db, "invoice", {}, { queue: "mails" });
    const recent = async (query: string) => (await browse(fixture).get(`/recent${query}`)).text;
    expect(listedIds(await recent("?status=&name=report&queue=&tag="))).toEqual([failed]);
    expect(listedIds(await recent("?queue=mails"))).toEqual([mail]);
    expect(listedIds(await recent(`?tag=customer%3Dacme&before=${mail}`))).toEqual([tagged]);
    await addNewerJobs(20_000);
    let nowMs = performance.now();
    const clock = vi.spyOn(performance, "now").mockImplementation(() => (nowMs += 501));
    const { body, text } = await browse(fixture)
      .get("/recent?queue=mails")
      .finally(() => clock.mockRestore());
    expect(text).toContain("No matches among the 20,000 jobs searched. Search further");
    const next = /rel="next" href="([^"]*)"/.exec(body)?.[1]?.replaceAll(/&(amp|#38);/g, "&");
    expect(listedIds(await recent(String(next)))).toEqual([mail]);
  });
});
