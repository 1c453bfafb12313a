/** What our own pages and commands print finds its job, and so does a pasted link. */
import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { BASE_PATH, browse, resolveLink } from "../fixture.js";
import * as results from "./results.js";
import { readChips, readIds, searchPath, toText } from "./results.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

const payload = z.any();
const queue = createQueue({
  jobs: {
    sendReceipt: defineJob({
      payload,
      queue: "mails",
      orderingKey: () => ["pat", 7],
      tags: ({ orderId }) => ({ orderId }),
    }),
    other: defineJob({ payload }),
  },
  context: { schema: z.string(), tenant: (tenant) => tenant },
});

const [JOB, OTHER] = [1, 2];
const LINK = "https://shop.example/jobs/2?token=a1&lang=de";
beforeAll(async () => {
  const receipt = {
    to: "pat@example.com",
    orderId: 8812,
    link: LINK,
    note: "utm=mail",
    terms: "a long  text ".repeat(20),
  };
  const keys = { idempotencyKey: "receipt 8812" };
  await queue.enqueueNow(fixture.db, "sendReceipt", receipt, { context: "acme", ...keys });
  await queue.enqueueNow(fixture.db, "other", { cents: 8812 }, { context: "Big Corp " });
  await fixture.rows(
    `update queue_jobs set status = 'failed', outcome = 'failed', attempts = 1, last_error = $1,
       created_at = '2020-01-01 10:00:01.5Z', available_at = '2020-01-01 10:00:02Z',
       started_at = '2020-01-01 10:00:03Z', finished_at = '2020-01-01 10:00:04Z' where id = ${JOB}`,
    ["SmtpError: 550 (5.1.1)\n  <pat@example.com> code=unknown"],
  );
});

type Options = Parameters<typeof browse>[1];

const at = (options: Options) => browse(fixture, { queue, showPayloads: true, ...options });
const open = (path: string, options: Options = {}) => results.open(at(options), path);
const search = (text: string, options: Options = {}) => results.search(at(options), text);

const fact = (label: string): RegExp => new RegExp(`<dt>${label}</dt><dd>(.*?)</dd>`, "s");

describe("pasted into the search", () => {
  test.each([
    ["/jobs", /<td class="about"><div>(<a.*?<\/a>)/],
    ["/jobs", /<a class="tag".*?>(.*?)<\/a>/],
    ["/jobs", /<td class="short">(.*?)<\/td>/],
    ["/jobs", /<small class="key">(.*?)<\/small>/],
    ["/jobs", /<span class="error bad">(.*?)<\/span>/s],
    ["/jobs", /<code class="preview">(.*?)<\/code>/],
    ["/jobs/1", /<title>(.*?)<\/title>/],
    ["/jobs/1", /<h1[^>]*>(.*?)<\/h1>/],
    ["/jobs/1", /id="payload".*?<pre[^>]*>(.*?)<\/pre>/s],
    ["/jobs/1", /id="payload".*?(&quot;link.*?)\n/s],
    ...["Tags", "Tenant", "Idempotency key", "Ordering key"].map((label): [string, RegExp] => [
      "/jobs/1",
      fact(label),
    ]),
    ["/search?q=text&mentions=newest", /<div class="mention">(.*?)<\/div>/],
  ])("the text of %s at %s finds its job", async (path, pattern) => {
    const text = toText(pattern.exec((await open(path)).body)?.[1] ?? "");
    expect(await search(text), text).toEqual([JOB]);
  });

  test.each([
    ["job 1", /^.*sendReceipt.*/m],
    ["job 1", /(?<=^\s*idempotency key\W+)\w.*/im],
    ["job 1", /(?<=^\s*tags\W+)\w.*/im],
    ["jobs --status failed", /^\s*1 .*sendReceipt/m],
  ])("the output of %s at %s finds its job", async (line, pattern) => {
    const text = pattern.exec((await runInProcess(line.split(" "), fixture.url)).output)?.[0];
    expect(await search(text ?? ""), text).toEqual([JOB]);
  });

  test.each([
    LINK,
    "token=a1",
    "utm=mail",
    "to=PAT@example.com",
    "<pat@example.com>",
    "mailto:pat@example.com",
    "order:8812",
    "tenant:'acme'",
    "tenant:“acme”",
    "‘acme’",
    "failed to='pat@example.com'",
    `https://app.example${BASE_PATH}/jobs/1?told=requeued-1#payload`,
    `<http://localhost:3000/prefix${BASE_PATH}/jobs/1>`,
    `app.example${BASE_PATH}/jobs/1`,
    `localhost:3000${BASE_PATH}/jobs?status=failed`,
    `${BASE_PATH}/jobs?status=failed&name=sendReceipt&since=2020-01-01+10%3A00%3A00+UTC`,
    `https://elsewhere.example${BASE_PATH}/recent?tag=tenant%3Dacme`,
    `https://app.example${BASE_PATH}/search?q=receipt+8812`,
    `https://app.example${BASE_PATH}/jobs/1.`,
    `(https://app.example${BASE_PATH}/jobs/1)`,
    `[the job](https://app.example${BASE_PATH}/jobs/1), thanks`,
    `<https://app.example${BASE_PATH}/jobs/1|the job>`,
    `Can you look at https://app.example${BASE_PATH}/jobs/1? It failed.`,
  ])("%s finds the job", async (text) => {
    expect(await search(text)).toContain(JOB);
  });

  test.each([
    ["tenant:Acme", "tenant:acme", JOB],
    ["Acme", "tenant:acme", JOB],
    ["status:failed tenant:amce", "status:failed tenant:acme", JOB],
    ["Failed acme", "status:failed tenant:acme", JOB],
    ["tag:orderid=8812", "tag:orderId=8812", JOB],
    ["tenant:bigcorp", 'tenant:"Big Corp "', OTHER],
    ["name:sendReciept", "name:sendReceipt", JOB],
  ])("%s suggests %s, also with hidden payloads", async (text, suggestion, id) => {
    for (const options of [{}, { showPayloads: false }]) {
      const { body } = await open(searchPath(text), options);
      const [, href = "", label = ""] = /Did you mean <a href="(.*?)">(.*?)<\/a>/.exec(body) ?? [];
      expect(toText(label)).toBe(suggestion);
      expect(readIds(await open(resolveLink("/search", href), options))).toEqual([id]);
    }
  });
});

test("another number is not suggested, and the Tag field gets suggestions too", async () => {
  expect((await open("/search?q=tag:orderId=8813")).text).not.toContain("Did you mean");
  expect((await open("/jobs?status=failed&tag=tenant=Acme")).text).toContain(
    "mean status:failed tenant:acme",
  );
});

test("a limit key is found as it is, even if it looks quoted or labelled", async () => {
  for (const key of ["key:7a", "'a'"]) {
    await fixture.rows(`update queue_jobs set fair_key = $1 where id = ${OTHER}`, [key]);
    expect(await search(key, { showPayloads: false })).toEqual([OTHER]);
  }
});

test("a link of another site is not taken for a job's", async () => {
  expect(await search(LINK)).toEqual([JOB]);
});

test.each([
  ["Enqueued", 0],
  ["Finished", 1],
])("the time %s links to all the jobs of that second", async (label, nth) => {
  const text = toText(fact(label).exec((await open("/jobs/1")).body)?.[1] ?? "");
  const notice = /Did you mean.*/.exec((await open(searchPath(text))).body)?.[0];
  const href = notice?.match(/(?<=href=")[^"]*/g)?.[nth] ?? "";
  expect(readIds(await open(resolveLink("/search", href)))).toEqual([JOB]);
});

test.each(["", ".", "),"])(
  "a list's link keeps its filters after &amp; and before %j",
  async (end) => {
    const link = `(https://app.example${BASE_PATH}/jobs?status=failed&amp;tag=tenant%3Dacme${end}`;
    expect(readChips(await open(searchPath(link)))).toEqual(["status:failed", "tenant:acme"]);
  },
);

test.each([
  LINK,
  "utm=mail",
  "cents:8812",
  '{"cents": 8812}',
  "payload:cents=8812",
  "payload:cents=8812 other",
  `${BASE_PATH}/recent?where=cents=8812`,
  `${BASE_PATH}/search?q=token&mentions=newest`,
])("%s reveals nothing of hidden payloads", async (text) => {
  for (const more of ["", "&mentions=newest"]) {
    const page = await open(searchPath(text) + more, { showPayloads: false });
    expect(readIds(page)).toEqual([]);
  }
});

test.each([LINK, "order:8812", "<pat@example.com>", '"orderId": 8812,'])(
  "jobs --mentions %s finds the job too",
  async (text) => {
    const { output } = await runInProcess(["jobs", "--json", "--mentions", text], fixture.url);
    expect(JSON.parse(output)).toMatchObject({ jobs: [{ id: JOB }] });
  },
);

test.each(DRIVERS)("on $driver, errors, mentions and near tags are found", async (driver) => {
  const app = driver.open(fixture.url);
  onTestFinished(() => app.close());
  for (const text of ["550 (5.1.1)", "tenant:acme 8812"])
    expect(await search(text, { db: app.db })).toEqual([JOB]);
  expect((await open("/search?q=tenant:amce", { db: app.db })).text).toContain("mean tenant:acme");
});

test("the filters beside a list's link apply too", async () => {
  const page = await open(searchPath(`see ${BASE_PATH}/jobs?status=failed tenant:acme`));
  expect(readChips(page)).toEqual(["status:failed", "tenant:acme"]);
});

test("several ids find their jobs", async () => {
  expect(await search("1, 2")).toEqual([OTHER, JOB]);
});

test("an error group's id finds its jobs", async () => {
  const id = /error=([\da-f]+)/.exec((await open("/")).body)?.[1] ?? "";
  expect(await search(`error:${id}`)).toEqual([JOB]);
  expect((await open(searchPath(id))).text).toContain(`Did you mean status:failed error:${id}`);
});

test("a schedule finds its latest job", async () => {
  const schedule = { key: "user-10", cron: "0 0 * * *", context: "acme" };
  await fixture.db.transaction((tx) => queue.schedule(tx, "other", null, schedule));
  await fixture.rows(
    `update queue_user_schedules set last_job_id = ${OTHER};
     insert into queue_schedules (name, last_due_at, last_job_id) values ('purge-carts', now(), ${JOB})`,
  );
  expect(await search("purge-carts")).toEqual([JOB]);
  expect(await search("user-10 (tenant acme)")).toEqual([OTHER]);
});

test("the error of a retry is found behind any number of newer jobs", async () => {
  const retries = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, attempts, waits_for, last_error, available_at)
     select 'default', 'other', '{}', 1, 'retry', 'Error: Webhook failed: 503', now() + delay
     from unnest(array['1 hour', '-1 minute']::interval[]) as delay returning id::int`,
  );
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
     select 'default', 'other', '{}', 'done', 'done', now() from generate_series(1, 10000)`,
  );
  expect(await search("Error: Webhook failed: 503")).toEqual(
    retries.map(({ id }) => id).toReversed(),
  );
});

test.each([
  ["SmtpError: 550 (5.1.1)", "Failed jobs: SmtpError: 550", 1],
  ["tenant:acme 550", "Failed jobs: SmtpError: 550", 1],
  ["webhook failed", "Retrying jobs: Error: Webhook failed: 503", 2],
])("%s links to its error group", async (text, label, jobs) => {
  const { body } = await open(searchPath(text));
  const [item = "", ...others] =
    /id="error-groups">.*?<\/ul>/s.exec(body)?.[0].match(/<li>.*?<\/li>/gs) ?? [];
  expect([toText(item), others]).toEqual([expect.stringContaining(label), []]);
  const list = await open(resolveLink("/search", /href="([^"]*)"/.exec(item)?.[1] ?? ""));
  expect(readIds(list)).toHaveLength(jobs);
});
