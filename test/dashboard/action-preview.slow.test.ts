/** Compares the preview of a bulk action with what the action and a live worker then do. */
import { cancelledJob, createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import fc from "fast-check";
import { afterAll, afterEach, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { roleGrantsSql } from "../../src/db/grants/roles.js";
import type { PreviewRow } from "../../src/operator/bulk/preview.js";
import { tagColumns } from "../../src/row/insert.js";
import { runInProcess } from "../cli/in-process.js";
import { openFixture } from "../support/fixture.js";
import { drizzle } from "../support/matrix/node-postgres-drizzle.js";
import { insertMixedJobs } from "../support/mixed-jobs.js";
import { browse, hiddenFields, type PageResponse } from "./fixture.js";

const leaf = z.object({ tenant: z.string() });
const branch = leaf.extend({ children: z.array(leaf) });
const root = leaf.extend({ children: z.array(branch) });
const tags = ({ tenant }: { tenant: string }) => ({ tenant });
const queue = createQueue({
  jobs: {
    nightly: defineJob({ payload: root, tags }),
    region: defineJob({ payload: branch, tags }),
    bill: defineJob({ payload: leaf, tags, queue: "paused", whenCancelled: "refund" }),
    refund: defineJob({ payload: cancelledJob(leaf), queue: "paused" }),
  },
});
const fixture = await openFixture();
const { db } = fixture;
const browser = browse(fixture, { queue, showPayloads: true, allow: ["edit-payload"] });
const run = async (line: string, url = fixture.url) =>
  (await runInProcess(line.split(" "), url)).output;
await run("pause-queue paused");
const worker = createWorker({
  queue,
  db,
  pollInterval: { milliseconds: 50 },
  // `insertMixedJobs` adds jobs that finished years ago.
  retention: { done: "keep", failed: "keep", cancelled: "keep" },
  instrumentation: fixture.spy.listener,
  handlers: {
    async nightly({ step, payload }) {
      await step.jobs("region", payload.children);
      await step.sleep("woken", { days: 1 });
    },
    async region({ step, payload }) {
      await step.jobs("bill", payload.children);
      await step.sleep("woken", { days: 1 });
    },
    bill() {},
    refund() {},
  },
});
await worker.start();

const list = async (condition: string) =>
  (
    await fixture.rows<{ id: number }>(
      `select id::int from queue_jobs where ${condition} order by id`,
    )
  ).map(({ id }) => id);
const CANCELLED = "status = 'cancelled'";
const BUSY = `(name in ('nightly', 'region') and finished_at is null and available_at <= clock_timestamp())
  or (name = 'bill' and ${CANCELLED} and followed_up_at is null)
  or not exists (select from queue_processed_keys where name = 'bill')`;
const settle = () => expect.poll(() => list(BUSY), { interval: 5 }).toEqual([]);
async function clear() {
  await settle();
  await fixture.rows("delete from queue_jobs");
}
afterEach(clear);
afterAll(async () => {
  await worker.stop();
  await fixture.close();
});

async function post(path: string, action: string, fields = {}) {
  const once = `${new Date().toISOString()}_${crypto.randomUUID()}`;
  return browser.post(path, { once, action, ...fields });
}
const submit = (page: PageResponse, fields: Record<string, string> = { confirmed: "yes" }) =>
  browser.post("/jobs?status=queued", { ...hiddenFields(page, "confirmed"), ...fields });
const addDelayed = async (tenant: string) =>
  (await queue.enqueueNow(db, "bill", { tenant }, { delay: { days: 1 } })).id;
async function addFanOut(...tenants: string[]) {
  const children = tenants.map((tenant) => ({ tenant }));
  await queue.enqueueNow(db, "region", { tenant: "a", children });
  await settle();
}

const anyTenant = fc.constantFrom("a", "b");
const parentOf = <T>(child: fc.Arbitrary<T>) =>
  fc.record(
    { tenant: anyTenant, children: fc.array(child, { minLength: 1, maxLength: 2 }) },
    { noNullPrototype: true },
  );
const anyFamily = parentOf(parentOf(anyTenant.map((tenant) => ({ tenant }))));
const anyCase = fc.record({
  families: fc.array(anyFamily, { minLength: 1, maxLength: 2 }),
  delayed: anyTenant,
  name: fc.constantFrom([], ["name=bill"], ["name=bill"], ["name=region"]),
  filter: fc.subarray(["tag=tenant=a", "where=tenant=a"]),
  relatives: fc.shuffledSubarray(["parents", "children"]),
  includesScheduled: fc.boolean(),
});
type Case = typeof anyCase extends fc.Arbitrary<infer T> ? T : never;

/** Leaves a cancelled job that can be requeued, which few random cases do. */
const REQUEUEABLE: Case = {
  families: [
    {
      tenant: "a",
      children: [
        { tenant: "a", children: [{ tenant: "a" }] },
        { tenant: "b", children: [{ tenant: "b" }] },
      ],
    },
  ],
  delayed: "a",
  name: ["name=region"],
  filter: ["where=tenant=a"],
  relatives: [],
  includesScheduled: true,
};

async function cancelInCli({ name, filter, relatives, includesScheduled }: Case) {
  const flags = [...name, ...filter, ...relatives.map((kind) => `with-${kind}`)];
  const line = [
    "cancel --status queued",
    ...flags,
    includesScheduled ? "include-scheduled" : "skip-scheduled",
  ].join(" --");
  const dryRun = async (more = ""): Promise<{ selected: number[]; preview: PreviewRow[] }> =>
    JSON.parse(await run(`${line}${more} --dry-run --json`));
  const { selected, preview } = await dryRun();
  for (const { kind, ids } of preview.filter((row) => row.kind.startsWith("with_"))) {
    const more = ` --${kind.replace("_", "-").replace("both", "parents --with-children")}`;
    expect(new Set((await dryRun(more)).selected)).toEqual(new Set([...selected, ...ids]));
  }
  await run(line);
  expect(await list(CANCELLED)).toEqual(selected);
  const changed = preview.filter(({ kind }) => /^(selected|parents|children)$/.test(kind));
  const sum = (count: (row: PreviewRow) => unknown) =>
    changed.reduce((total, row) => total + Number(count(row) ?? 0), 0);
  expect(await list(`${CANCELLED} and tags ->> 'tenant' = 'b'`)).toHaveLength(
    sum(({ tenants }) => new Map(tenants).get("b")),
  );
  const woken = preview.find(({ kind }) => kind === "woken")?.ids.length ?? 0;
  return [sum(({ ids }) => ids.length), woken, sum(({ followUps }) => followUps)];
}

async function cancelInDashboard({ name, filter, relatives, includesScheduled }: Case) {
  let page = await post(["/jobs?status=queued", ...name, ...filter].join("&"), "cancel:all");
  const read = (pattern: string) =>
    page.body
      .split('<div class="if-')
      .at(includesScheduled ? -1 : 1)
      ?.match(pattern)?.[1];
  for (const kind of relatives) {
    const include = read(`value="(${kind}:\\w+)"`);
    if (include) page = await submit(page, { include });
  }
  await submit(page, { confirmed: "yes", ...(includesScheduled && { includeScheduled: "on" }) });
  const counts = [">Cancel (\\d+) job", '"woken".*?"Jobs">(\\d+)', "follow-up for (\\d+)"];
  return counts.map((pattern) => Number(read(pattern) ?? 0));
}

test.for([
  ["CLI", cancelInCli, "requeue --tag tenant=a --include-scheduled"],
  ["dashboard", cancelInDashboard, "delete --name bill"],
] as const)("the %s counts the changed jobs, woken parents and follow-ups", ([, cancel, next]) =>
  fc.assert(
    fc.asyncProperty(anyCase, async (chosen) => {
      await clear();
      await addDelayed(chosen.delayed);
      for (const family of chosen.families) await queue.enqueueNow(db, "nightly", family);
      await settle();
      const counted = await cancel(chosen);
      await settle();
      const cancelled = await list(CANCELLED);
      const effects = [cancelled, await list("waits_for = 'sleep'"), await list("name = 'refund'")];
      expect(effects.map(({ length }) => length)).toEqual(counted);

      const line = `${next} --status cancelled --yes --json`;
      const { selected } = JSON.parse(await run(`${line} --dry-run`));
      expect(await runInProcess(line.split(" "), fixture.url)).not.toMatchObject({ code: 2 });
      const remaining = await list(CANCELLED);
      expect(cancelled.filter((id) => !remaining.includes(id))).toEqual(selected);
    }),
    { numRuns: 11, examples: [[REQUEUEABLE]] },
  ),
);

test("cancelling one tenant's part of a fan-out says how far each option reaches", async () => {
  await addFanOut("a", "b", "c", "d", "e");
  const line = "cancel --name bill --tag tenant=a";
  const offers = await run(`${line} --dry-run`);
  expect(offers).toMatch(/wake after their other children +1 +region/);
  expect(offers).toMatch(/parents and children would add +5 +bill \(4\), region \(1\)/);
  for (const flag of ["--dry-run", "--yes"]) {
    const output = await run(`${line} --with-parents --with-children --include-scheduled ${flag}`);
    expect(output).toMatch(/Added: children +4 +bill +b \(1\), c \(1\), d \(1\) and 1 more +4/);
    expect(output).toMatch(/4 jobs of other tenants.*follow-up for 5 jobs/s);
  }
});

test("Include the parents leaves the scheduled jobs that are not ticked", async () => {
  await addFanOut("a");
  const delayed = await addDelayed("<i>");
  const page = await post("/jobs?status=queued&name=bill", "cancel:all");
  expect(page.body).toContain("&lt;i&gt;");
  await submit(await submit(page, { include: "parents:empty" }));
  expect(await list("status = 'queued' and name <> 'refund'")).toEqual([delayed]);
});

test.for([
  ["cancel", "Cancel 1 job", []],
  ["run-now", "Run now", ["delayed"]],
] as const)("%s of a ticked, delayed job offers to %s", async ([action, button, left]) => {
  const page = await post("/jobs?status=queued", action, { job: await addDelayed("a") });
  expect(page.text).toContain(button);
  await submit(page);
  expect(await list("status = 'queued' and available_at > now() + interval '1 hour'")).toHaveLength(
    left.length,
  );
});

test.for([
  ["bill", "cancel", "follow-up for 1 job", 1],
  ["region", "cancel", "Parents that wake", 1],
  ["nightly", "cancel-with-children", "follow-up for 1 job", 3],
  ["nightly", "cancel", undefined, 1],
] as const)("on the page of a %s, %s asks: %s", async ([name, action, question, count]) => {
  const tenant = "a";
  await queue.enqueueNow(db, "nightly", { tenant, children: [{ tenant, children: [{ tenant }] }] });
  await settle();
  const [job] = await list(`name = '${name}'`);
  const page = await post(`/jobs/${job}`, action, { job });
  expect(page.text).toContain(question ?? "1 cancelled");
  expect(await list(CANCELLED)).toHaveLength(question === undefined ? 1 : 0);
  if (question !== undefined) {
    await fixture.rows("update queue_jobs set started_at = now()");
    await submit(page);
  }
  expect(await list(CANCELLED)).toHaveLength(count);
});

test.for([
  ["cancel", "&phase=scheduled", true],
  ["cancel", "", false],
  ["run-now", "&phase=scheduled", false],
] as const)(
  "%s%s of only delayed jobs does not offer 0 jobs",
  async ([action, filter, isTicked]) => {
    await addDelayed("a");
    const { body, text } = await post(`/jobs?status=queued${filter}`, `${action}:all`);
    expect(text).not.toContain("0 jobs");
    expect(body.includes('name="includeScheduled" checked')).toBe(isTicked);
    expect(body.includes('value="yes" class="danger"')).toBe(action === "cancel");
  },
);

test("the preview for a child says what its parent does, and which follow-ups it counts", async () => {
  await addFanOut("a");
  const { body, text } = await post("/jobs?status=queued&name=bill", "cancel:all");
  expect(text).toMatch(/After step.jobs, a parent that wakes goes on.*whenFailed/);
  expect(body).toContain('data-label="Cancel follow-ups">1<');
});

test("a requeue reports the children that its button counted", async () => {
  await addFanOut("a", "b");
  await fixture.rows(
    "update queue_jobs set status = 'failed', outcome = 'failed', finished_at = now()",
  );
  const page = await post("/jobs?status=failed&name=region", "requeue:all");
  expect(page.text).toContain("Requeue 3 jobs");
  expect((await submit(page)).text).toContain("3 requeued.");
});

test.for([
  ["delete", "queued or running"],
  ["requeue", "already queued or running"],
  ["skip", "not a failed job that blocks its ordering key"],
])("%s labels a queued job as %s", async ([command, label]) => {
  const { preview } = JSON.parse(await run(`${command} ${await addDelayed("a")} --dry-run --json`));
  expect(preview).toMatchObject([{ label: `Left alone: ${label}` }]);
});

test("a preview that times out stops only a dry run", async () => {
  const [first, second] = [await addDelayed("a"), await addDelayed("a")];
  const url = new URL(fixture.url);
  url.searchParams.set("options", "--lock_timeout=100");
  const client = await fixture.pool.connect();
  onTestFinished(() => client.release(true));
  await client.query("set lock_timeout = 100");
  const impatient = browse(fixture, { db: drizzle({ client }) });
  await db.transaction(async (tx) => {
    // Only the count of follow-ups reads this table.
    await tx.execute("lock queue_processed_keys");
    expect((await runInProcess(["cancel", `${first}`, "--dry-run"], url.href)).code).toBe(2);
    expect(await run(`cancel ${first}`, url.href)).toContain("could not be counted");
    const form = { once: new Date().toISOString(), action: "cancel", job: `${second}` };
    const page = await impatient.post("/jobs?status=queued", form);
    expect(page.text).toMatch(/could not be counted.*Cancel 1 job/);
    await submit(page);
  });
  expect(await list(CANCELLED)).toEqual([first, second]);
});

test("a job with a follow-up is not told to be cancelled for a correction", async () => {
  const id = await addDelayed("a");
  await fixture.rows("update queue_jobs set attempts = 1");
  expect((await browser.get(`/jobs/${id}`)).text).toContain("would start the follow-up");
});

test("follow-ups are unknown to a role that cannot read the processed keys", async () => {
  const role = `${fixture.name}_narrow`;
  await fixture.rows(
    `create role ${role}; ${roleGrantsSql(queue.tables, "viewer", role)} revoke all on queue_processed_keys from ${role}`,
  );
  const url = new URL(fixture.url);
  url.searchParams.set("options", `--role=${role}`);
  const output = await run(`cancel ${await addDelayed("a")} --dry-run`, url.href);
  await fixture.rows(`drop owned by ${role}; drop role ${role}`);
  expect(output).toMatch(/Selected +1 +bill +a +unknown/);
});

test.for([
  ["delete --where to=ada", "failed cancelled queued"],
  ["delete --name report", "failed cancelled queued"],
  ["delete --tag tenant=a", "queued"],
  ["delete --where to=ada --status done", ""],
  ["requeue --where to=ada", "cancelled"],
  ["requeue --tag tenant=a", "cancelled"],
])("%s names the matches that it leaves: [%s]", async ([line, states]) => {
  const columns = { payload: `'{"to":"ada"}'`, ...tagColumns(`'{"tenant":"a"}'`) };
  await insertMixedJobs(fixture, columns, ["done", "failedFirst", "cancelled", "delayed"]);
  for (const flag of ["--dry-run", "--yes"]) {
    const named = (await run(`${line} ${flag}`)).match(/(?<=Matching )\w+(?= jobs: 1\.)/g) ?? [];
    expect(named.join(" ")).toBe(states);
  }
});

test.for([
  ["requeue:alike", "tag=tenant=a"],
  ["requeue:alike", "where=tenant=a"],
  ["requeue:all", "tag=tenant=a"],
] as const)("%s of an error group keeps the filter %s", async ([action, filter]) => {
  for (const json of [`'{"tenant":"a"}'`, `'{"tenant":"b"}'`])
    await insertMixedJobs(fixture, { payload: json, ...tagColumns(json) }, ["failedFirst"]);
  const [, error = ""] = /"error": ?"([^"]*)"/.exec(await run("failures --json")) ?? [];
  await browser.post(`/jobs?status=failed&error=${error}&${filter}`, { action, error });
  expect(await list("status = 'queued'")).toEqual(await list("tags ->> 'tenant' = 'a'"));
});
