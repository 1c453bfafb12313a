import { AsyncLocalStorage } from "node:async_hooks";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { forEveryJob, openFixture } from "../../support/fixture.js";

const requests = new AsyncLocalStorage<string>();
const base = { payload: z.null(), output: z.string() };
const queue = createQueue({
  jobs: {
    work: defineJob(base),
    shared: defineJob({ ...base, sharedKeys: true, keepKey: "always", earlierNames: ["former"] }),
    tagged: defineJob({ ...base, tags: () => ({ tenant: "acme" }) }),
    labelled: defineJob({ ...base, tags: () => ({ kind: "report" }) }),
  },
  context: {
    schema: z.string().optional(),
    tenant: (tenant) => tenant,
    current: () => requests.getStore(),
  },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());
const dashboard = createDashboard({ queue, db, basePath: "/queue", authorize: () => true });

interface Case {
  readonly title: string;
  readonly name: keyof typeof queue.jobs;
  readonly context?: string;
  readonly key?: string;
  /** Changes the row to what a SQL caller or an earlier deploy would have stored. */
  readonly set?: string;
  /** Undefined if nobody can tell. */
  readonly owner: string | null | undefined;
  /** The tenant with which admin reads find the job, if that is not its owner. */
  readonly reader?: string;
}

const acme = { name: "work", context: "acme", owner: "acme" } as const;
const shared = { name: "shared", context: "acme", owner: null, reader: "acme" } as const;
const ENQUEUED: readonly Case[] = [
  { ...acme, title: "a tenant's job" },
  { ...acme, title: "a tenant's keyed job", key: "k" },
  { title: "a job with only a tag", name: "tagged", owner: "acme" },
  { title: "a job without a tenant", name: "work", owner: null, key: "k" },
  { ...shared, title: "a shared job", key: "k" },
  { ...acme, title: "a job with only a context", set: "tags = null" },
];
const STORED: readonly Case[] = [
  ...ENQUEUED,
  { ...acme, title: "a job with only a key", key: "k", set: "tags = null, context = null" },
  { ...acme, title: "a job from before it was shared", key: "k", set: "name = 'shared'" },
  {
    ...acme,
    title: "a job with a tag and another key",
    set: `idempotency_key = 'tenant:"acme2":1'`,
  },
  { ...shared, title: "a renamed shared job", set: "name = 'former'" },
  { ...acme, title: "an unreadable context", set: "tags = null, context = '1'", owner: undefined },
];
/** The owner comes last, since some calls remove the job. */
const getTenants = (owner: Case["owner"]) =>
  ["acme2", "acme", null].toSorted((a, b) => Number(a === owner) - Number(b === owner));

async function create({ name, context, key, set }: Case): Promise<number> {
  const options = { context, idempotencyKey: key };
  const { id } = await queue.enqueueNow(db, name as "work", null, options);
  if (set) await fixture.rows(`update queue_jobs set ${set}`);
  return id;
}

async function isWatchable(id: number, tenant: string): Promise<boolean> {
  const updates = requests.run(tenant, () => queue.watch(db, id, { showOutput: true }));
  for await (const { status, output } of updates)
    return status !== "deleted" || output.chunks.length > 0;
  return false;
}

/** The tenants for which `check` is true. */
async function filterTenants<T>(tenants: readonly T[], check: (tenant: T) => Promise<unknown>) {
  const matches: T[] = [];
  for (const tenant of tenants) if (await check(tenant)) matches.push(tenant);
  return matches;
}

const TENANTS = ["acme2", "acme"];
const getReaders = ({ owner }: Case) => TENANTS.filter((each) => owner === null || each === owner);
const countErasable = async (tenant: string) =>
  (await admin.eraseTenant(db, tenant, { dryRun: true })).rows;

/** Whether each call finds the job. `deleteJob` is last, since it removes the job. */
const ADMIN_CALLS: Record<
  string,
  (ref: { id: number; tenant: string | null }) => Promise<unknown>
> = {
  getJob: (ref) => admin.getJob(db, ref),
  explainJob: (ref) => admin.explainJob(db, ref),
  cancel: async (ref) => (await admin.cancel(db, ref)) !== "missing",
  listJournal: async (ref) => (await admin.listJournal(db, ref)).entries.length,
  deleteJob: async (ref) => (await admin.deleteJob(db, ref)) !== "missing",
};

const READS = new Set(["getJob", "explainJob", "listJournal"]);

test.each(STORED)("every caller agrees on the owner of $title", async (job) => {
  const id = await create(job);
  await admin.cancel(db, id);
  const page = await dashboard(new Request(`https://app.example/queue/jobs/${id}`));
  expect(/<dt>Tenant<\/dt><dd>(.*?)</.exec(await page.text())?.[1]).toBe(job.owner ?? undefined);
  const name = job.set?.startsWith("name") ? "shared" : job.name;
  const wait = (tenant: string) =>
    requests
      .run(tenant, () => queue.waitForJob(db, { id, name }))
      .then(Boolean, ({ code }) => code !== "JOB_DELETED");
  expect({
    watch: await filterTenants(TENANTS, (tenant) => isWatchable(id, tenant)),
    wait: await filterTenants(TENANTS, wait),
    erase: await filterTenants(TENANTS, async (tenant) => (await countErasable(tenant)).jobs),
  }).toEqual({
    watch: getReaders(job),
    wait: getReaders(job),
    erase: TENANTS.filter((tenant) => tenant === job.owner),
  });
  for (const [call, finds] of Object.entries(ADMIN_CALLS))
    expect([
      call,
      await filterTenants(getTenants(job.owner), (tenant) => finds({ id, tenant })),
    ]).toEqual([
      call,
      [(READS.has(call) && job.reader) || job.owner].filter((t) => t !== undefined),
    ]);
});

test.each(ENQUEUED.filter(({ key }) => key))(
  "a tenant's key or tag finds $title only for its owner",
  async (job) => {
    await admin.cancel(db, await create(job));
    const tagged = async (tenant: string) =>
      (await admin.findJobs(db, { tags: { tenant } })).length;
    expect(await filterTenants(TENANTS, tagged)).toEqual(job.owner ? [job.owner] : []);
    const deletes = async (tenant: string | null) =>
      (await admin.deleteJob(db, { name: job.name, idempotencyKey: "k", tenant })) !== "missing";
    expect(await filterTenants(getTenants(job.owner), deletes)).toEqual([job.owner]);
  },
);

test.each(ENQUEUED.flatMap((job) => ([0, "journal"] as const).map((done) => ({ ...job, done }))))(
  "every caller agrees on the owner of $title, once it is pruned (done: $done)",
  async (job) => {
    const id = await create(job);
    const handlers = forEveryJob(queue, ({ output }: { output: { write(chunk: string): void } }) =>
      output.write("chunk"),
    );
    const retention = { done: job.done };
    await createDrain({ queue, db, handlers, retention, maxDuration: { minutes: 1 } }).now();
    const deletes = async (tenant: string | null) =>
      (await admin.deleteJob(db, { id, tenant })) !== "missing";
    expect({
      watch: await filterTenants(TENANTS, (tenant) => isWatchable(id, tenant)),
      erase: await filterTenants(TENANTS, async (tenant) => (await countErasable(tenant)).output),
      delete: await filterTenants(getTenants(job.owner), deletes),
    }).toEqual({
      watch: getReaders(job),
      erase: TENANTS.filter((tenant) => tenant === job.owner),
      delete: [job.owner],
    });
  },
);

test.each([
  ["tagged", 0, []],
  ["tagged", "journal", ["acme"]],
  ["labelled", "journal", TENANTS],
  ["work", 0, TENANTS],
  ["shared", 0, TENANTS],
] as const)("a pruned %s job's key (done: %s) shows its outcome to %j", async (name, done, all) => {
  const id = await create({ title: "", name, key: "k", owner: undefined });
  const handlers = forEveryJob(queue, () => undefined);
  await createDrain({
    queue,
    db,
    handlers,
    retention: { done },
    maxDuration: { minutes: 1 },
  }).now();
  const wait = (tenant: string) =>
    requests
      .run(tenant, () => queue.waitForJob(db, { id, name }))
      .then(Boolean, ({ code }) => code !== "JOB_DELETED");
  expect(await filterTenants(TENANTS, wait)).toEqual(all);
  expect(await filterTenants(TENANTS, (tenant) => isWatchable(id, tenant))).toEqual(all);
});

test("every tenant reads a shared job by its key, and none changes it", async () => {
  await admin.cancel(db, await create({ ...shared, title: "", key: "k" }));
  for (const tenant of TENANTS) {
    const key = { name: "shared", idempotencyKey: "k", tenant } as const;
    expect(await admin.findJob(db, key)).toBeDefined();
    expect((await admin.listJournal(db, key)).entries).toHaveLength(1);
    expect(await admin.cancel(db, key)).toBe("missing");
    for (const change of ["requeue", "deleteJob"] as const)
      expect(await admin[change](db, key)).toBe("missing");
  }
});
