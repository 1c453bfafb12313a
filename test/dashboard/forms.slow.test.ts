import { createQueue, defineJob, migratePayload } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard, type DashboardOptions } from "drizzle-queue/dashboard";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { importRelease, PREVIOUS_VERSION } from "../compatibility/releases.js";
import { openFixture } from "../support/fixture.js";
import { BASE_PATH, browse, formRequest, type PageResponse } from "./fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const date = z.codec(z.iso.datetime(), z.date(), {
  decode: (text) => new Date(text),
  encode: (at) => at.toISOString(),
});
const queue = createQueue({
  jobs: {
    mail: defineJob({
      payload: z.object({ to: z.email(), copies: z.int().default(2) }),
      idempotencyKey: ({ to }) => to,
    }),
    convert: defineJob({
      payload: z.object({ at: date, price: z.number().transform((n) => n * 100) }),
    }),
    renamed: defineJob({
      earlierNames: ["old"],
      payload: migratePayload({
        from: z.string(),
        to: z.object({ id: z.string() }),
        migrate: (id) => ({ id }),
      }),
    }),
    latest: defineJob({
      payload: z.int(),
      orderingKey: () => "one",
      debounce: { delay: { minutes: 10 }, maxDelay: { minutes: 10 } },
    }),
    bulk: defineJob({ payload: z.unknown(), queue: "small" }),
    review: defineJob({ payload: z.void(), result: z.string() }),
  },
  limits: { small: { waiting: { jobs: 1 } } },
  messages: { approved: z.object({ by: z.string() }) },
  context: {
    schema: z.object({ org: z.string() }).optional(),
    tenant: ({ org }) => org,
    current: () => ({ org: "operator" }),
  },
});
const admin = createAdmin({ queue: { ...queue, jobContext: undefined } });
const allow = ["enqueue", "send"] as const;
const browser = browse(fixture, { queue, allow, showPayloads: true });

const enqueue = (name: string, payload: string, context = "", client = browser) =>
  client.post(`/enqueue?name=${name}`, { payload, context });
const jobs = () =>
  fixture.rows<{ id: number; payload: unknown; context: unknown }>(
    "select id::int, payload, context from queue_jobs order by id",
  );
const field = ({ body }: PageResponse, name: string): string =>
  new RegExp(`<textarea id="${name}"[^>]*>\n([^<]*)`).exec(body)?.[1]?.replaceAll("&quot;", '"') ??
  "no such field";
const link = ({ body }: PageResponse, page: string): string =>
  new RegExp(`/${page}\\?[^"]*`).exec(body)?.[0].replaceAll("&amp;", "&") ?? "/no-such-link";
const noop = async (): Promise<void> => {};
const drain = () =>
  drainJobs({
    queue,
    db,
    handlers: {
      mail: noop,
      convert: noop,
      renamed: noop,
      latest: noop,
      bulk: noop,
      review: async ({ step }) => (await step.waitFor("approved", " a&b\n")).by,
    },
  });

async function startReview(org?: string): Promise<{ id: number; path: string }> {
  const { id } = await queue.enqueueNow(db, "review", undefined, { context: org ? { org } : null });
  await drain();
  return { id, path: link(await browser.get(`/jobs/${id}`), "send") };
}

test("lists definitions for read-only users, and has no menu item without any", async () => {
  const { text } = await browse(fixture, { queue, allow, authorize: () => "read-only" }).get(
    "/definitions",
  );
  expect(text).toMatch(/mail queue default [^{]* idempotency key { to: email, copies\?: integer }/);
  const plain = { jobs: { mail: { queue: "default" } }, tables: queue.tables };
  const page = await browse(fixture, { queue: plain, allow }).get("/definitions");
  expect(page.text).toContain("No job definitions");
  expect(page.body).not.toContain(">Definitions<");
});

test("shows no definitions unless enqueue is allowed", async () => {
  const { body } = await browse(fixture, { queue, showPayloads: true }).get("/definitions");
  expect(body).not.toMatch(/>Definitions<|copies/);
});

test("needs a partial queue's methods only for its forms, and still limits their size", async () => {
  const partial = { jobs: queue.jobs, tables: queue.tables, messages: queue.messages };
  expect((await browse(fixture, { queue: partial }).get("/")).status).toBe(200);
  for (const form of allow)
    expect(() => browse(fixture, { queue: partial, allow: [form] })).toThrow(`queue.${form}`);
  const withMethod = { ...partial, enqueueNow: queue.enqueueNow };
  const client = browse(fixture, { queue: withMethod, allow: ["enqueue"] });
  expect((await enqueue("review", " ".repeat(1_000_001), "", client)).text).toContain("size limit");
});

test.for(["a/b?c=d&e#f+%", "<é> 'x'", "constructor"])("enqueues a job named %s", async (name) => {
  const odd = createQueue({ jobs: { [name]: defineJob({ payload: z.void() }) } });
  const client = browse(fixture, { queue: odd, allow });
  await client.post(link(await client.get("/definitions"), "enqueue"), { payload: "" });
  expect(await fixture.rows("select name from queue_jobs")).toEqual([{ name }]);
});

test.for(Object.keys(queue.jobs))("enqueues the sample of %s, and shows the job", async (name) => {
  const form = await browser.get(`/enqueue?name=${name}`);
  const { text } = await enqueue(name, field(form, "payload"), field(form, "context"));
  expect(text).toContain(`Enqueued. ${name} #`);
  expect(await jobs()).toMatchObject([{ context: null }]);
});

test.for([
  ["convert", '{"at":"2030-01-01T00:00:00.000Z","price":3}'],
  ["review", ""],
] as const)("copies a %s job without changing its payload", async ([name, payload]) => {
  const form = await browser.get(link(await enqueue(name, payload), "enqueue"));
  await enqueue(name, field(form, "payload"), field(form, "context"));
  const job = { payload: JSON.parse(payload || "null"), context: null };
  expect(await jobs()).toMatchObject([job, job]);
});

test("copies an old job in its current name and shape, but only with showPayloads", async () => {
  const { id } = await queue.enqueueNow(db, "bulk", "secret", { context: { org: "secret" } });
  await fixture.rows("update queue_jobs set name = 'old'");
  const path = link(await browser.get(`/jobs/${id}`), "enqueue");
  const form = await browser.get(path);
  expect(JSON.parse(field(form, "payload"))).toEqual({ id: "secret" });
  expect(JSON.parse(field(form, "context"))).toEqual({ org: "secret" });
  expect(await browse(fixture, { queue, allow }).get(path)).toMatchObject({
    status: 200,
    body: expect.not.stringContaining("secret"),
  });
});

test.for([
  ["payload", '\n{ "to" : 5 } ', "", "is invalid: to:"],
  ["payload", "{to", "", "Payload is not valid JSON"],
  ["context", '{"to":"a@example.com"}', '{"org":1}', "is invalid: org:"],
] as const)(
  "marks an invalid %s and keeps the text %j",
  async ([name, payload, context, error]) => {
    const page = await enqueue("mail", payload, context);
    expect(page).toMatchObject({ status: 400, text: expect.stringContaining(error) });
    expect(page.body).toMatch(new RegExp(`<textarea id="${name}"[^>]*aria-invalid`));
    expect([field(page, "payload"), field(page, "context")]).toEqual([payload, context]);
    expect(await jobs()).toEqual([]);
  },
);

test.for([
  "/enqueue?name=constructor",
  "/enqueue?name=mail&job=x",
  "/enqueue?name=mail&job=4711",
  "/send?job=1&message=toString",
])("rejects %s", async (path) => {
  expect((await browser.get(path)).status).toBe(400);
});

test("keeps the text after a database error", async () => {
  const fail = () => Promise.reject(new Error("secret"));
  const down = { execute: fail, transaction: fail, selectDistinctOn: noop };
  const client = browse(fixture, { queue, allow, db: down });
  const enqueued = await enqueue("latest", " 1", "", client);
  const sent = await client.post("/send?job=1&message=approved&key=a", { value: " 2" });
  expect([enqueued.status, field(enqueued, "payload"), sent.status, field(sent, "value")]).toEqual([
    503,
    " 1",
    503,
    " 2",
  ]);
  expect(enqueued.body + sent.body).not.toContain("secret");
});

test.for([2, 3])(
  "links a duplicate with %i copies to the job, until that is deleted",
  async (copies) => {
    const to = "a@example.com";
    const { id } = await queue.enqueueNow(db, "mail", { to, copies: 2 }, { context: null });
    const payload = JSON.stringify({ to, copies });
    expect(await enqueue("mail", payload)).toMatchObject({
      status: 409,
      body: expect.stringContaining(`href="./jobs/${id}"`),
    });
    await drain();
    await admin.deleteJob(db, id);
    expect((await enqueue("mail", payload)).text).toContain(
      `job ${id}, which has finished and is no longer stored`,
    );
  },
);

test("applies debouncing and backlog limits", async () => {
  await enqueue("latest", "1");
  expect((await enqueue("latest", "2")).text).toMatch(/^Debounced/);
  await enqueue("bulk", "3");
  expect((await enqueue("bulk", "4")).status).toBe(429);
  expect(await jobs()).toMatchObject([{ payload: 2 }, { payload: 3 }]);
});

test("accepts a payload of the maximum size, and explains one that is larger", async () => {
  const text = "é".repeat(queue.maxPayloadBytes / 2 - 1);
  const roomy = createQueue({ jobs: queue.jobs });
  const client = browse(fixture, { queue: roomy, allow });
  expect((await enqueue("bulk", `"${text}x"`, "", client)).text).toContain("maxPayloadBytes");
  expect((await enqueue("bulk", `"${text}"`, "", client)).text).toMatch(/^Enqueued/);
});

test("sends a validated message to the waiting job's tenant only", async () => {
  const [{ id, path }, other] = [await startReview("acme"), await startReview("operator")];
  expect(JSON.parse(field(await browser.get(path), "value"))).toEqual({ by: "text" });
  expect((await browser.post(path, { value: "{}" })).text).toContain("is invalid: by:");
  const value = '{"by":"ada"}';
  expect((await browser.post(path, { value })).text).toMatch(/^Message sent\. review/);
  await drain();
  expect(await admin.getJob(db, id)).toMatchObject({ result: "ada" });
  expect(await admin.getJob(db, other.id)).toMatchObject({ status: "queued" });
  const late = await browser.post(path, { value });
  expect([late.status, field(late, "value")]).toEqual([409, value]);
});

test("does not send to all tenants because a job's context is invalid", async () => {
  const { path } = await startReview();
  await fixture.rows(`update queue_jobs set context = '{"org":1}'`);
  const { text } = await browser.post(path, { value: '{"by":"ada"}' });
  expect(text).toContain("its tenant is unknown");
  expect(await fixture.rows("select id from queue_messages")).toEqual([]);
});

test("asks before it sends to all tenants, for a job without one", async () => {
  const { id, path } = await startReview();
  const value = '{"by":"ada"}';
  const page = await browser.post(path, { value });
  expect([page.status, field(page, "value")]).toEqual([409, value]);
  expect(page.body).toContain('name="allTenants"');
  expect(await fixture.rows("select id from queue_messages")).toEqual([]);
  await browser.post(path, { value, allTenants: "on" });
  await drain();
  expect(await admin.getJob(db, id)).toMatchObject({ result: "ada" });
});

const VALID_FIELDS = { payload: "", context: "", value: '{"by":"ada"}' };

test.for<[string, Partial<DashboardOptions>]>([
  ["a 0.3.0 configuration", { showPayloads: true }],
  ["a read-only user", { allow: [...allow, "delete", "reschedule"], authorize: () => "read-only" }],
])("%s cannot enqueue, send, delete or reschedule", async ([, options]) => {
  const { id, path } = await startReview("acme");
  const client = browse(fixture, { queue, ...options });
  for (const page of ["/definitions", `/jobs/${id}`])
    expect((await client.get(page)).body).not.toMatch(/\/(enqueue|send)\?/);
  for (const form of ["/enqueue?name=review", path]) {
    expect((await client.get(form)).status).toBe(403);
    expect((await client.post(form, VALID_FIELDS)).status).toBe(403);
  }
  for (const action of ["delete", "reschedule"])
    expect((await client.post(`/jobs/${id}`, { action, job: String(id) })).status).toBe(403);
  expect(await jobs()).toHaveLength(1);
  expect(await fixture.rows("select id from queue_messages")).toEqual([]);
});

test.for(allow)("the %s form needs its own permission and a same-origin request", async (form) => {
  const others = browse(fixture, { queue, allow: allow.filter((each) => each !== form) });
  expect((await others.post(`/${form}`, VALID_FIELDS)).status).toBe(403);
  const dashboard = createDashboard({
    queue,
    db,
    allow,
    basePath: BASE_PATH,
    authorize: () => true,
  });
  const response = await dashboard(
    formRequest(`/${form}`, VALID_FIELDS, { "sec-fetch-site": "cross-site" }),
  );
  expect(await response.text()).toContain("Cross-site request rejected");
});

test("works with a queue from another copy of the package", async () => {
  const { queue: copy } = await importRelease(PREVIOUS_VERSION);
  const keyed = copy.defineJob({ payload: z.int(), idempotencyKey: () => "one" });
  const client = browse(fixture, { queue: copy.createQueue({ jobs: { keyed } }), allow });
  expect((await enqueue("keyed", "true", "", client)).status).toBe(400);
  expect((await enqueue("keyed", "1", "", client)).text).toMatch(/^Enqueued/);
  expect((await enqueue("keyed", "1", "", client)).text).toContain("belongs to keyed #");
  expect(await enqueue("keyed", "2", "", client)).toMatchObject({
    status: 409,
    text: expect.stringContaining("belongs to keyed #"),
  });
});
