import { once } from "node:events";
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { importRelease, PREVIOUS_VERSION } from "../../compatibility/releases.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.object({ id: z.int(), vat: z.int(), note: z.string().optional() });
const byId = ({ id }: z.output<typeof payload>): number => id;
const queue = createQueue({
  jobs: {
    invoice: defineJob({
      payload,
      idempotencyKey: byId,
      tags: ({ vat, note }) => ({ vat, note, source: "app" }),
      earlierNames: ["bill"],
    }),
    ordered: defineJob({ payload, orderingKey: byId }),
    numbered: defineJob({ payload, orderingKey: () => "all", sequenceNumber: byId }),
    debounced: defineJob({
      payload,
      debounce: { key: byId, delay: { seconds: 0 }, maxDelay: { minutes: 1 } },
    }),
    limited: defineJob({ payload, queue: "limited", limitKey: byId }),
    owned: defineJob({ payload, tags: ({ id }) => ({ tenant: id }) }),
    flow: defineJob({ payload }),
  },
  limits: { limited: { perKey: { running: 1 } } },
});
const admin = createAdmin({ queue });

const [BAD, GOOD] = [
  { id: 7, vat: -1 },
  { id: 7, vat: 19 },
];
const rows = () => fixture.rows("select * from queue_jobs order by id");

async function enqueueCancelled(name: keyof typeof queue.jobs, input = BAD): Promise<number> {
  const { id } = await queue.enqueueNow(db, name as "flow", input);
  await admin.cancel(db, id);
  return id;
}

/** Runs the jobs, which fail on a negative rate, and returns the rates that their work has used. */
async function drain(): Promise<readonly number[]> {
  const used: number[] = [];
  const run = ({ payload: { vat } }: { payload: { vat: number } }): void => {
    if (vat < 0) throw new FailJob("The rate is negative.");
    used.push(vat);
  };
  const plain = { invoice: run, ordered: run, numbered: run, debounced: run, limited: run };
  await drainJobs({
    queue,
    db,
    handlers: {
      ...plain,
      owned: run,
      async flow({ payload: input, step }) {
        const vat = await step("read", () => input.vat);
        run({ payload: input });
        used.push(vat);
      },
    },
  });
  return used;
}

test("runs the corrected payload, derives its tags and notes the edit", async () => {
  const { id } = await queue.enqueueNow(db, "invoice", { ...BAD, note: "old" });
  await drain();
  await fixture.rows(
    `update queue_jobs set tags = tags || '{"source": "trigger", "table": "orders"}'`,
  );
  expect((await admin.getJob(db, id))?.payloadEditedAt).toBeUndefined();
  const key = { name: "invoice", idempotencyKey: 7 } as const;
  expect(await admin.requeue(db, key, { payload: GOOD })).toBe("requeued");
  const job = await admin.getJob(db, id);
  expect(job).toMatchObject({ payload: GOOD, payloadEditedAt: expect.any(Date), errors: [{}] });
  expect(job?.tags).toEqual({ vat: "19", source: "trigger", table: "orders" });
  expect(await admin.listJobIds(db, { tags: { vat: 19 } })).toEqual([id]);
  expect(await drain()).toEqual([19]);
});

test(`takes the original and the corrected request as duplicates, also in ${PREVIOUS_VERSION} and after pruning`, async () => {
  const { queue: release } = await importRelease(PREVIOUS_VERSION);
  const old = release.createQueue({
    jobs: { bill: release.defineJob({ payload, idempotencyKey: byId }) },
  });
  const id = await enqueueCancelled("invoice");
  await admin.requeue(db, id, { payload: GOOD });
  for (const isPruned of [false, true]) {
    if (isPruned) await drain().then(() => fixture.rows("delete from queue_jobs"));
    for (const input of [BAD, GOOD]) {
      const results = [
        await queue.enqueueNow(db, "invoice", input),
        await old.enqueueNow(db, "bill", input),
        ...(await db.transaction((tx) =>
          queue.enqueueMany(tx, [{ name: "invoice", payload: input }]),
        )),
      ];
      expect(results).toMatchObject(Array(3).fill({ id, created: false }));
    }
  }
});

test.for([
  ["invoice", 'idempotency key from "7" to "8"'],
  ["ordered", 'ordering key from "7" to "8"'],
  ["numbered", "sequence number from 7 to 8"],
  ["debounced", 'debounce key from ["debounced","7"] to ["debounced","8"]'],
  ["limited", 'limit key from "7" to "8"'],
  ["owned", 'tenant from "7" to "8"'],
] as const)("%s: rejects a change of its %s, and accepts others", async ([name, reason]) => {
  const id = await enqueueCancelled(name);
  const before = await rows();
  await expect(admin.requeue(db, id, { payload: { ...GOOD, id: 8 } })).rejects.toMatchObject({
    code: "INVALID_PAYLOAD",
    message: expect.stringContaining(reason),
  });
  expect(await rows()).toEqual(before);
  expect(await admin.requeue(db, id, { payload: GOOD })).toBe("requeued");
});

test(`${PREVIOUS_VERSION} runs an updated job, and takes its original request as a duplicate`, async () => {
  const release = await importRelease(PREVIOUS_VERSION);
  const old = release.queue.createQueue({
    jobs: { bill: release.queue.defineJob({ payload, idempotencyKey: byId }) },
  });
  const { id } = await old.enqueueNow(db, "bill", BAD);
  await admin.updateJob(db, id, { payload: GOOD, priority: 0 });
  expect(await old.enqueueNow(db, "bill", BAD)).toMatchObject({ id, created: false });
  const seen: unknown[] = [];
  await release.testing.drainJobs({
    queue: old,
    db,
    handlers: { bill: (job) => void seen.push(job.payload) },
  });
  expect(seen).toEqual([GOOD]);
});

test("keeps a key that was passed to the enqueue", async () => {
  const { id } = await queue.enqueueNow(db, "invoice", BAD, { idempotencyKey: "request" });
  await admin.cancel(db, id);
  await admin.requeue(db, id, { payload: GOOD });
  expect(await admin.getJob(db, id)).toMatchObject({ idempotencyKey: "request", payload: GOOD });
});

test("corrects a stored payload from which no key can be derived, but keeps its key", async () => {
  const id = await enqueueCancelled("invoice");
  await fixture.rows("update queue_jobs set payload = 'null', payload_version = 0");
  await expect(admin.requeue(db, id, { payload: { ...GOOD, id: 8 } })).rejects.toThrow('from "7"');
  expect(await admin.requeue(db, id, { payload: GOOD })).toBe("requeued");
});

test("drops a tag although the old payload gives none", async () => {
  const { id } = await queue.enqueueNow(db, "invoice", { ...BAD, note: "old" });
  await admin.cancel(db, id);
  await fixture.rows(
    `update queue_jobs set payload = 'null', tags = tags || '{"table": "orders"}'`,
  );
  await admin.requeue(db, id, { payload: GOOD });
  expect((await admin.getJob(db, id))?.tags).toEqual({ vat: "19", source: "app", table: "orders" });
});

test("derives keys and tags with the job's own tenant", async () => {
  const tenants = createQueue({
    jobs: queue.jobs,
    limits: queue.limits,
    context: { schema: z.string(), tenant: (org) => org, current: () => "operator" },
  });
  const tenantAdmin = createAdmin({ queue: tenants, allTenants: true });
  const { id } = await tenants.enqueueNow(db, "invoice", BAD, { context: "acme" });
  await admin.cancel(db, id);
  const options = { payload: GOOD };
  expect(await tenantAdmin.requeue(db, { id, tenant: "other" }, options)).toBe("missing");
  expect(await tenantAdmin.requeue(db, id, options)).toBe("requeued");
  expect(await rows()).toMatchObject([{ context: "acme", tags: { tenant: "acme", vat: "19" } }]);
});

test.for([
  [{ keepSteps: true }, -1],
  [{ fromStart: true }, 19],
  [{ from: "read" }, 19],
] as const)("a function with steps needs a choice, such as %o", async ([choice, stepValue]) => {
  const { id } = await queue.enqueueNow(db, "flow", BAD);
  await drain();
  await expect(admin.requeue(db, id, { payload: GOOD })).rejects.toThrow("Choose keepSteps");
  await admin.requeue(db, id, { payload: GOOD, ...choice });
  expect(await drain()).toEqual([19, stepValue]);
});

test.for([
  [
    "threw in a step before a later error",
    2,
    [{ attempt: 1, step: "charge" }, { attempt: 2 }],
    true,
  ],
  ["lost its worker", 2, [{ attempt: 1, code: "LEASE_EXPIRED" }, { attempt: 2 }], true],
  ["was cancelled after its worker was lost", 2, [{ attempt: 1 }], true],
  ["was cancelled between attempts", 1, [{ attempt: 1 }], false],
] as const)("a job without stored steps that %s", async ([, attempts, errors, needsChoice]) => {
  const id = await enqueueCancelled("flow");
  await fixture.rows(
    `update queue_jobs set attempts = ${attempts}, error_history = '${JSON.stringify(errors)}'`,
  );
  const answer = await admin.requeue(db, id, { payload: GOOD }).catch(String);
  expect(answer).toMatch(needsChoice ? /Choose keepSteps/ : /^requeued$/);
});

test.for(["failed", "cancelled"])("a job that %s in its first step needs a choice", async (end) => {
  const timeout = { seconds: end === "failed" ? 0.05 : 60 };
  const slow = createQueue({ jobs: { flow: defineJob({ payload, maxAttempts: 1, timeout }) } });
  const { id } = await slow.enqueueNow(db, "flow", BAD);
  const worker = createWorker({
    queue: slow,
    db,
    instrumentation: fixture.spy.listener,
    handlers: {
      async flow({ step, signal }) {
        await step("charge", async () => {
          if (end === "cancelled") await admin.cancel(db, id);
          if (!signal.aborted) await once(signal, "abort");
          signal.throwIfAborted();
        });
      },
    },
  });
  await worker.start();
  await expect.poll(async () => (await admin.getJob(db, id))?.status).toBe(end);
  await worker.stop();
  await expect(admin.requeue(db, id, { payload: GOOD })).rejects.toThrow("Choose keepSteps");
});

test("changes nothing unless the job is requeued", async () => {
  const outdated = await enqueueCancelled("debounced");
  const open = await queue.enqueueNow(db, "debounced", BAD);
  const locked = await enqueueCancelled("invoice");
  const before = await rows();
  const correct = (id: number) => admin.requeue(db, id, { payload: GOOD });
  expect([await correct(outdated), await correct(open.id)]).toEqual(["outdated", "open"]);
  const rolledBack = db.transaction(async (tx) => {
    expect(await admin.requeue(tx, locked, { payload: GOOD })).toBe("requeued");
    expect(await correct(locked)).toBe("busy");
    throw new Error("Rolled back.");
  });
  await expect(rolledBack).rejects.toThrow("Rolled back.");
  expect(await rows()).toEqual(before);
});

test("rejects options that cannot be followed", async () => {
  const bare = createAdmin({ queue: { jobs: {}, tables: queue.tables } });
  const options = { payload: GOOD, force: false };
  await expect(bare.requeue(db, 1, options)).rejects.toThrow("needs the job's schema");
  await expect(admin.requeueMany(db, [1], options)).rejects.toThrow("payload");
  await expect(admin.requeue(db, 1, { keepSteps: true })).rejects.toThrow("with payload");
  const both = { ...options, keepSteps: true, fromStart: true };
  await expect(admin.requeue(db, 1, both)).rejects.toThrow("keepSteps");
});

describe("a debounced job whose successor is deleted", () => {
  async function failAndSucceed(): Promise<readonly [failed: number, done: number, other: number]> {
    const failed = await queue.enqueueNow(db, "debounced", BAD);
    const other = await queue.enqueueNow(db, "debounced", { ...BAD, id: 8 });
    await drain();
    const done = await queue.enqueueNow(db, "debounced", GOOD);
    await drain();
    return [failed.id, done.id, other.id];
  }

  test.for(["jobs", "journal"])("from the %s is outdated, even if forced", async (table) => {
    const [failed, done, other] = await failAndSucceed();
    if (table === "journal")
      await fixture.rows(`with deleted as (delete from queue_jobs where status = 'done' returning *)
        insert into queue_journal (id, created_at, finished_at, attempts, outcome, queue, name, ordering_key)
        select id, created_at, now(), 1, 'done', queue, name, ordering_key from deleted`);
    // Like the CLI, this admin has no definitions.
    const bare = createAdmin({ queue: { jobs: {}, tables: queue.tables } });
    expect(await bare.deleteJob(db, done)).toBe("deleted");
    const results = await admin.requeueMany(db, [failed, other], { force: true });
    expect(results.map(({ answer }) => answer)).toEqual(["outdated", "requeued"]);
  });

  test("is not outdated by the deletion of an earlier job", async () => {
    const earlier = await enqueueCancelled("debounced");
    const later = await enqueueCancelled("debounced");
    await admin.deleteJob(db, earlier);
    expect(await admin.requeue(db, later)).toBe("requeued");
  });

  test.for([
    ["an ordered job", "ordered", 1],
    ["a later job", "debounced", 0],
  ] as const)("does not make the deletion lock %s", async ([, name, deleted]) => {
    const ids = [await enqueueCancelled(name), await enqueueCancelled(name)];
    await db.transaction(async (tx) => {
      expect(await admin.deleteJob(tx, ids[deleted] as number)).toBe("deleted");
      expect(await admin.requeue(db, ids[1 - deleted] as number)).toBe("requeued");
    });
  });

  test("holds up the deletion while it is locked", async () => {
    const [failed, done] = await failAndSucceed();
    await db.transaction(async (tx) => {
      expect(await admin.requeue(tx, failed)).toBe("outdated");
      expect(await admin.deleteJob(db, done)).toBe("busy");
    });
  });
});
