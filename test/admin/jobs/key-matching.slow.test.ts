/** Every method, command and page that takes an idempotency key must find the same job. */
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { runCommand } from "../../cli/command-line.js";
import { browse } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.unknown();
const queue = createQueue({
  jobs: {
    pay: defineJob({ payload, keepKey: "always" }),
    bill: defineJob({ payload, keepKey: "always", earlierNames: ["invoice"] }),
    shared: defineJob({ payload, keepKey: "always", sharedKeys: true }),
  },
  context: { schema: z.string().optional(), tenant: (tenant) => tenant },
});
const admin = createAdmin({ queue });

type Selector = Parameters<typeof admin.findJob>[1];

/** Whether each caller finds the cancelled job. The last one deletes it. */
const API_CALLERS: Readonly<Record<string, (key: Selector) => Promise<boolean>>> = {
  findJob: async (key) => (await admin.findJob(db, key)) !== undefined,
  listJournal: async (key) => (await admin.listJournal(db, key)).entries.length === 1,
  runNow: async (key) => (await admin.runNow(db, key)) !== "missing",
  requeue: async (key) => (await admin.requeue(db, key)) !== "missing",
  cancel: async (key) => (await admin.cancel(db, key)) !== "missing",
  deleteJob: async (key) => (await admin.deleteJob(db, key)) !== "missing",
};

const insertJob = (name: string, key: string): Promise<unknown> =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, idempotency_key, status, outcome, finished_at)
     values ('default', $1, '"secret"', $2, 'cancelled', 'cancelled', now())`,
    [name, key],
  );

const PAY = { name: "pay", tenant: null };
const SHARED = { name: "shared", idempotencyKey: "k" };

test.each<[what: string, name: string, storedKey: string, selector: Selector, isFound: boolean]>([
  ["a string", "pay", `o'"{a},%\\`, { ...PAY, idempotencyKey: `o'"{a},%\\` }, true],
  ["an integer", "pay", "4711", { ...PAY, idempotencyKey: 4711 }, true],
  ["a bigint", "pay", "9007199254740993", { ...PAY, idempotencyKey: 9007199254740993n }, true],
  ["a compound key", "pay", '["a",1]', { ...PAY, idempotencyKey: ["a", 1] }, true],
  ["a tenant's key", "pay", 'tenant:"7":k', { ...PAY, idempotencyKey: "k", tenant: 7 }, true],
  ["a stored form", "pay", 'tenant:"7":k', { name: "pay", idempotencyKey: 'tenant:"7":k' }, true],
  ["a shared key", "shared", "k", SHARED, true],
  ["the current name", "invoice", "k", { ...PAY, name: "bill", idempotencyKey: "k" }, true],
  ["a former name", "bill", "k", { ...PAY, name: "invoice", idempotencyKey: "k" }, true],
  ["another tenant", "pay", 'tenant:"7":k', { ...PAY, idempotencyKey: "k", tenant: 8 }, false],
  ["another name", "bill", "k", { ...PAY, idempotencyKey: "k" }, false],
  ["another case", "pay", "K", { ...PAY, idempotencyKey: "k" }, false],
  ["the start of a key", "pay", "k1", { ...PAY, idempotencyKey: "k" }, false],
])("all callers agree on %s", async (...row) => {
  const [, name, storedKey, selector, isFound] = row;
  await insertJob(name, storedKey);
  const page = await browse(fixture).get(`/search?q=${encodeURIComponent(storedKey)}`);
  expect(page.text).toContain(`${name} #`);
  for (const [caller, finds] of Object.entries(API_CALLERS))
    expect(await finds(selector), caller).toBe(isFound);
});

test("all commands match a key in its stored form", { timeout: 120_000 }, async () => {
  const key = 'tenant:"7":["a",1]';
  await insertJob("pay", key);
  const run = async (line: string): Promise<string> => {
    const args = [...line.split(" "), "--name", "pay", "--key", key];
    return (await runCommand(args, { databaseUrl: fixture.url })).output;
  };
  const [job, journal, jobs, withPayload] = await Promise.all(
    ["job", "journal", "jobs", "jobs --payload"].map(run),
  );
  for (const output of [job, journal, jobs]) expect(output).toContain("cancelled");
  expect(jobs).toContain(key);
  expect(jobs).not.toContain("secret");
  expect(withPayload).toContain('"secret"');
  expect(await run("cancel --json")).not.toContain("missing");
  await admin.deleteJob(db, { name: "pay", idempotencyKey: key });
  expect(await run("jobs")).toContain("cancelled. Deleted. Its key is still in use.");
});
