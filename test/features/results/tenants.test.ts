import { AsyncLocalStorage } from "node:async_hooks";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, type JobReference } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, forEveryJob, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const schema = z.object({ org: z.string(), requestId: z.string() });
const requests = new AsyncLocalStorage<z.input<typeof schema> | undefined>();
const asTenant = <T>(org: string, run: () => T): T => requests.run({ org, requestId: "r" }, run);

const base = { payload: z.object({}), result: z.string(), output: z.string() };
const queue = createQueue({
  jobs: {
    plain: defineJob(base),
    keyed: defineJob({ ...base, idempotencyKey: () => "k" }),
    ordered: defineJob({ ...base, orderingKey: () => "k" }),
    shared: defineJob({ ...base, idempotencyKey: () => "k", sharedKeys: true }),
  },
  context: {
    schema: schema.optional(),
    tenant: ({ org }) => org,
    current: () => requests.getStore(),
  },
});
type Name = keyof typeof queue.jobs;
const SHOW_ALL = { showOutput: true, showResult: true, showError: true } as const;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const enqueue = (name: Name): Promise<JobReference<Name>> =>
  asTenant("a", () => queue.enqueueNow(fixture.db, name as "plain", {}));

async function runJob(done: "keep" | "journal" | 0 = "keep"): Promise<void> {
  const handler = ({ output }: { output: { write(chunk: string): void } }): string => {
    output.write("chunk");
    return "secret";
  };
  await using worker = createWorker({
    queue,
    db: fixture.db,
    retention: { done },
    instrumentation: fixture.spy.listener,
    handlers: { plain: handler, keyed: handler, ordered: handler, shared: handler },
  });
  await worker.start();
  await fixture.spy.next("job.done");
}

async function collect<T>(updates: AsyncIterable<T>): Promise<T[]> {
  const all: T[] = [];
  for await (const update of updates) all.push(update);
  return all;
}

/** Creates the watch as the tenant, and iterates outside of its context. */
const watchAs = (org: string, job: number | JobReference<Name>, allTenants = false) =>
  collect(asTenant(org, () => queue.watch(fixture.db, job, { ...SHOW_ALL, allTenants })));

async function expectHiddenFromTenantB({ id, name }: JobReference<Name>): Promise<void> {
  const wait = asTenant("b", () => queue.waitForJob(fixture.db, { id, name }));
  await expect(wait).rejects.toThrow("is unknown: it is not in any table");
  const [[unknown], byId, byWrongName, response] = await Promise.all([
    watchAs("b", 999_999),
    watchAs("b", id),
    watchAs("b", { id, name: "shared" }),
    asTenant("b", () => queue.watch(fixture.db, id, SHOW_ALL).toResponse()),
  ]);
  expect([...byId, ...byWrongName]).toEqual([
    { ...unknown, id },
    { ...unknown, id },
  ]);
  expect((await response.text()).match(/(?<=data: ).*/g)).toEqual([JSON.stringify(byId[0])]);
}

const NO_TENANT = {
  code: "INVALID_OPTION",
  message: expect.stringContaining("the caller has no tenant"),
};

async function expectRefusedWithoutTenant(job: JobReference<Name>): Promise<void> {
  const { db } = fixture;
  const reads = await Promise.allSettled([
    queue.waitForJob(db, job),
    collect(queue.watch(db, job.id, SHOW_ALL)),
    queue
      .watch(db, job, SHOW_ALL)
      .toResponse()
      .then((response) => response.text()),
    asTenant("a", () => queue.waitForJob(db, job, { context: null })),
  ]);
  expect(reads).toMatchObject(reads.map(() => ({ reason: NO_TENANT })));
}

test.each([
  ["plain", "keep"],
  ["plain", "journal"],
  ["keyed", "journal"],
  ["keyed", 0],
] as const)("hides a job from other tenants (job %s, retention %s)", async (name, done) => {
  const job = await enqueue(name);
  await runJob(done);
  await expectHiddenFromTenantB(job);
  await expectRefusedWithoutTenant(job);
  const visible = [{ status: "done", output: { chunks: ["chunk"] } }];
  expect(
    await Promise.all([
      watchAs("a", job.id),
      watchAs("b", job.id),
      watchAs("b", job.id, true),
      collect(queue.watch(fixture.db, job.id, { ...SHOW_ALL, allTenants: true })),
    ]),
  ).toMatchObject([visible, [{ status: "deleted" }], visible, visible]);
});

test("a deleted job's output reaches the tenant that was watching it, and no other", async () => {
  const job = await enqueue("plain");
  const chunks: unknown[] = [];
  for await (const { status, output } of asTenant("a", () =>
    queue.watch(fixture.db, job, SHOW_ALL),
  )) {
    if (status === "queued") await runJob(0);
    chunks.push(...output.chunks);
  }
  expect(chunks).toEqual(["chunk"]);
  await expectHiddenFromTenantB(job);
});

test.each([0, "journal"] as const)(
  "a deleted job's output is visible only to its tenant, even without a tenant tag (retention %s)",
  async (done) => {
    const job = await enqueue("plain");
    await fixture.rows("update queue_jobs set tags = null");
    await runJob(done);
    expect(await watchAs("a", job.id)).toMatchObject([{ output: { chunks: ["chunk"] } }]);
    expect(await watchAs("b", job.id)).toMatchObject([{ output: { chunks: [] } }]);
  },
);

test("any tenant can read a deleted job's output if the job belonged to no tenant", async () => {
  const job = await queue.enqueueNow(fixture.db, "plain", {});
  await runJob(0);
  expect(await watchAs("b", job.id)).toMatchObject([{ output: { chunks: ["chunk"] } }]);
});

test.each(["tags", "context"])(
  "hides a queued job from other tenants even if its %s column is null",
  async (column) => {
    const job = await enqueue("plain");
    await fixture.rows(`update queue_jobs set ${column} = null`);
    const ownerWait = asTenant("a", () =>
      queue.waitForJob(fixture.db, job, { timeout: { milliseconds: 100 } }),
    );
    expect(await ownerWait).toBeUndefined();
    await expectHiddenFromTenantB(job);
  },
);

test.each([
  ["a job with sharedKeys", () => enqueue("shared"), {}],
  ["a job without a tenant", () => queue.enqueueNow(fixture.db, "keyed", {}), {}],
  ["any job with allTenants", () => enqueue("plain"), { allTenants: true }],
])(
  "waitForJob returns the result to any tenant if no tenant restriction applies (%s)",
  async (_, create, options) => {
    const job: JobReference<Name> = await create();
    await runJob();
    const outcome = await asTenant("b", () => queue.waitForJob(fixture.db, job, options));
    expect(outcome).toMatchObject({ result: "secret" });
  },
);

test.each([
  ["a job with sharedKeys", () => enqueue("shared")],
  ["a job without a tenant", () => queue.enqueueNow(fixture.db, "keyed", {})],
])("a caller without a tenant reads %s, even after it is deleted", async (_, create) => {
  const job: JobReference<Name> = await create();
  await runJob(0);
  expect(await queue.waitForJob(fixture.db, job)).toMatchObject({ result: "secret" });
  expect(await collect(queue.watch(fixture.db, job.id, SHOW_ALL))).toMatchObject([
    { result: "secret", output: { chunks: ["chunk"] } },
  ]);
});

test.for(DRIVERS)(
  "a script reads as the tenant of its context option, on $driver",
  async ({ open }) => {
    const job = await enqueue("plain");
    await runJob();
    const { db, close } = open(fixture.url);
    onTestFinished(close);
    await expect(queue.waitForJob(db, job)).rejects.toMatchObject(NO_TENANT);
    const of = (org: string) => ({ context: { org, requestId: "script" } });
    const reads = await Promise.allSettled([
      queue.waitForJob(db, job, of("a")),
      collect(queue.watch(db, job, of("a"))),
      asTenant("b", () => queue.waitForJob(db, job, of("a"))),
      asTenant("a", () => queue.waitForJob(db, job, of("b"))),
      collect(queue.watch(db, job, of("b"))),
      queue.waitForJob(db, job, { context: { org: "a" } as never }),
      createQueue({ jobs: queue.jobs }).waitForJob(db, job, of("a") as never),
    ]);
    expect(reads).toMatchObject([
      { value: { result: "secret" } },
      { value: [{ status: "done" }] },
      { value: { result: "secret" } },
      { reason: { code: "JOB_DELETED" } },
      { value: [{ status: "deleted" }] },
      { reason: { code: "INVALID_PAYLOAD" } },
      { reason: { message: expect.stringContaining("createQueue() has no context") } },
    ]);
  },
);

test.for([
  ["a tenant's job whose store is set reads as its tenant", "plain", true, "deleted"],
  ["a tenant's job whose store is not set is refused", "plain", false, "INVALID_OPTION"],
  ["a shared job is refused", "shared", true, "INVALID_OPTION"],
] as const)("in a handler, %s", async ([, name, setsStore, expected]) => {
  const job = await enqueue("plain");
  await runJob();
  await asTenant("b", () => queue.enqueueNow(fixture.db, name as "plain", {}));
  const seen: unknown[] = [];
  const handlers = forEveryJob(queue, async () => {
    const updates = collect(queue.watch(fixture.db, job));
    seen.push(
      await updates.then(
        ([update]) => update?.status,
        ({ code }) => code,
      ),
    );
    return "";
  });
  await asTenant("a", () =>
    drainJobs({
      queue,
      db: fixture.db,
      handlers,
      around: ({ context }, run) => (setsStore ? requests.run(context, run) : run()),
    }),
  );
  expect(seen).toEqual([expected]);
});

test("a shared job reads as each tenant that it visits, also as the one that enqueued it", async () => {
  const job = await enqueue("plain");
  await runJob();
  await enqueue("shared");
  const seen: unknown[] = [];
  const handlers = forEveryJob(queue, async () => {
    for (const org of ["a", "b"]) {
      const [update] = await asTenant(org, () => collect(queue.watch(fixture.db, job)));
      seen.push(update?.status);
    }
    return "";
  });
  await drainJobs({
    queue,
    db: fixture.db,
    handlers,
    around: ({ context }, run) => requests.run(context, run),
  });
  expect(seen).toEqual(["done", "deleted"]);
});

test("neither an invalid context nor an invalid allTenants disables the tenant check", async () => {
  const job = await enqueue("plain");
  const wait = requests.run({ org: "b" } as never, () => queue.waitForJob(fixture.db, job));
  await expect(wait).rejects.toMatchObject({ code: "JOB_DELETED" });
  const allTenants = "false" as never;
  await expect(queue.waitForJob(fixture.db, job, { allTenants })).rejects.toThrow("allTenants");
  await expect(watchAs("b", job, allTenants)).rejects.toThrow("allTenants");
});

test.each([
  ["keyed", ""],
  ["ordered", ""],
  ["plain", ", tags"],
  ["plain", ", context"],
] as const)(
  "a tenant's watch and wait fail until the role has the grant that they print (%s%s)",
  async (name, columns) => {
    const job = await enqueue(name);
    const role = `reader_${crypto.randomUUID().slice(0, 8)}`;
    await fixture.pool.query(`
    create role ${role};
    grant select on queue_processed_keys to ${role};
    grant select (id, name, status, available_at, idempotency_key, ordering_key, finished_at, blockers,
      started_at, lease_version, result, last_error, error_history, progress, created_at ${columns}) on queue_jobs to ${role}`);
    const pool = new pg.Pool({ connectionString: fixture.url, options: `-c role=${role}` });
    const db = drizzle(pool);
    const statusFor = async (org: string, allTenants = false): Promise<string | undefined> => {
      for await (const { status } of asTenant(org, () => queue.watch(db, job.id, { allTenants })))
        return status;
      return undefined;
    };
    const grant = `grant select (context, tags) on "public"."queue_jobs" to ${role};`;
    const denied = { reason: { code: "TABLES_MISSING", message: expect.stringContaining(grant) } };
    try {
      // They share one poll, which must still serve the reader that needs no tenant.
      const wait = asTenant("b", () => queue.waitForJob(db, job));
      expect(await Promise.allSettled([statusFor("b"), wait, statusFor("b", true)])).toMatchObject([
        denied,
        denied,
        { value: "queued" },
      ]);
      await fixture.pool.query(grant);
      expect([await statusFor("b"), await statusFor("a")]).toEqual(["deleted", "queued"]);
    } finally {
      await pool.end();
      await fixture.pool.query(
        `revoke all on queue_jobs, queue_processed_keys from ${role}; drop role ${role}`,
      );
    }
  },
);

test("hides a deleted job from other tenants even if only its tag named the owner", async () => {
  const tagged = createQueue({
    jobs: { keyed: defineJob({ ...base, tags: () => ({ tenant: "a" }) }) },
    context: {
      schema: schema.optional(),
      tenant: ({ org }) => org,
      current: () => requests.getStore(),
    },
  });
  const job = await tagged.enqueueNow(fixture.db, "keyed", {}, { idempotencyKey: "k" });
  await runJob(0);
  await waitUntil("the job is deleted", async () => (await fixture.job(job.id)) === undefined);
  await fixture.rows("delete from queue_output");
  await expect(tagged.waitForJob(fixture.db, job)).rejects.toMatchObject(NO_TENANT);
  const end = await tagged.waitForJob(fixture.db, job, { allTenants: true });
  expect(end).toMatchObject({ result: "secret" });
  await expect(asTenant("b", () => tagged.waitForJob(fixture.db, job))).rejects.toMatchObject({
    code: "JOB_DELETED",
  });
});
