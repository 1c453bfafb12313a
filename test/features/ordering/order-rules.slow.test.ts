import { defineJob, type EnqueueOptions } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { browse } from "../../dashboard/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import {
  admin,
  createRecordingHandlers,
  enqueue,
  type Name,
  queue,
} from "./order-rules-fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const add = async (name: Name, n: number, options?: EnqueueOptions): Promise<number> =>
  (await enqueue(fixture.db, name, { n }, options)).id;

const reasons = async (id: number) =>
  (await admin.explainJob(fixture.db, id))?.map(({ reason }) => reason);

const workerOptions = () => ({
  queue,
  db: fixture.db,
  pollInterval: { milliseconds: 20 },
  instrumentation: fixture.spy.listener,
});

/** Runs all runnable jobs, and returns their numbers in run order. */
async function drain(...failing: number[]): Promise<number[]> {
  const { ran, handlers } = createRecordingHandlers(...failing);
  await drainJobs({ queue, db: fixture.db, handlers });
  return ran;
}

describe("a failed job with holdKeyWhenFailed", () => {
  test.for([
    ["requeue", "requeued", [1, 2], "done"],
    ["cancel", "cancelled", [2], "cancelled"],
    ["skip", "skipped", [2], "failed"],
  ] as const)(
    "a failed job blocks its ordering key until admin.%s",
    async ([decide, answer, ran, status]) => {
      const blockingId = await add("holding", 1);
      const next = await add("plain", 2);
      expect(await drain(1)).toEqual([1]);
      expect(await reasons(blockingId)).toEqual(["failed", "holds_key"]);
      expect(await reasons(next)).toContain("key_held");
      expect(await admin[decide](fixture.db, blockingId)).toBe(answer);
      expect(await admin.listBlockedKeys(fixture.db)).toEqual([]);
      expect(await drain()).toEqual(ran);
      expect(await fixture.job(blockingId)).toMatchObject({ status });
    },
  );

  test.for(["holding", "followed"] as const)(
    "blocks later jobs with its ordering key even if it failed because its lease expired (%s)",
    async (name) => {
      const id = await add(name, 1);
      await fixture.rows(
        "update queue_jobs set status = 'running', attempts = 1, lease_version = 1, locked_by = 'gone', lease_until = now()",
      );
      expect(await drain()).toEqual([]);
      const later = await add("plain", 2);
      await queue.enqueueNow(fixture.db, "holding", { key: "b", n: 3 });
      expect(await admin.listBlockedKeys(fixture.db)).toMatchObject([
        { orderingKey: "a", waiting: 1, head: { id, status: "failed" } },
      ]);
      expect(await drain()).toEqual([3]);
      expect(await admin.getJob(fixture.db, later)).toMatchObject({
        isBlocked: true,
        attempts: 0,
        startedAt: null,
      });
    },
  );

  test("is not pruned while it blocks later jobs with its ordering key", async () => {
    await add("plain", 1);
    const blockingId = await add("holding", 2);
    await drain(1, 2);
    await fixture.rows("update queue_jobs set finished_at = now() - interval '1 year'");
    await using worker = createWorker({
      ...workerOptions(),
      handlers: createRecordingHandlers().handlers,
    });
    await worker.start();
    expect(await fixture.spy.next("jobs.pruned", undefined, 20_000)).toMatchObject({ count: 1 });
    expect(await reasons(blockingId)).toContain("holds_key");
  });

  test("the dashboard shows the blocking job and can skip it", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "holding", { key: "ada", n: 1 });
    await drain(1);
    expect((await browse(fixture).get()).text).toMatch(
      /has failed \(.*Refused.\) and blocks key ada/,
    );
    expect((await browse(fixture).get(`/jobs/${id}`)).text).toMatch(
      /It blocks its ordering key.*Requeue ?Skip ?Cancel/,
    );
    const { text } = await browse(fixture).post("", { action: "skip", job: String(id) });
    expect(text).toContain("Skipped: the ordering key is unblocked.");
    expect(text).toContain("Nothing is stuck.");
  });

  test("cancelMany and skip return busy while another transaction is skipping the job", async () => {
    const id = await add("holding", 1);
    await drain(1);
    await fixture.db.transaction(async (tx) => {
      expect(await admin.skip(tx, id)).toBe("skipped");
      expect(await admin.cancelMany(fixture.db, [id])).toMatchObject([{ answer: "busy" }]);
      expect(await admin.skip(fixture.db, id)).toBe("busy");
    });
    expect(await admin.cancel(fixture.db, id)).toBe("ended");
    expect(await admin.skipMany(fixture.db, [id, id + 1])).toMatchObject([
      { answer: "not_holding" },
      { answer: "missing" },
    ]);
  });
});

describe("jobs with sequence numbers", () => {
  test.for(["numbered", "limited"] as const)(
    "runs jobs in sequenceNumber order without waiting for missing numbers (%s)",
    async (name) => {
      for (const n of [Number.MAX_SAFE_INTEGER, 7, -1, 0]) await add(name, n);
      expect(await drain()).toEqual([-1, 0, 7, Number.MAX_SAFE_INTEGER]);
    },
  );

  test("keeps sequenceNumber order if the enqueuing transactions overlap", async () => {
    await fixture.db.transaction(async (tx) => {
      await queue.enqueue(tx, "numbered", { n: 2 });
      await add("numbered", 1);
    });
    expect(await drain()).toEqual([1, 2]);
  });

  test.for([
    ["a lower sequence number overtakes a job between two attempts", false, [2, 1, 2]],
    ["a job that has run a step cannot be overtaken", true, [2, 2, 1]],
  ] as const)("%s", async ([, takesStep, order]) => {
    const { ran, handlers: defaults } = createRecordingHandlers(2);
    const handlers = defineHandlers(queue, fixture.db, {
      ...defaults,
      async numbered({ payload, step }) {
        if (takesStep) await step("first", () => null);
        if (ran.length === 0) await add("numbered", 1);
        defaults.numbered({ payload });
      },
    });
    await add("numbered", 2, { maxAttempts: 2 });
    await drainJobs({ queue, db: fixture.db, handlers });
    expect(ran).toEqual(order);
  });

  test("starts no job and uses no attempt while the query that verifies job order fails", async () => {
    await add("numbered", 2);
    await add("numbered", 1);
    await fixture.rows(
      "alter table queue_jobs add constraint refuses check (blockers = 0 or lease_version = 0)",
    );
    const { ran, handlers } = createRecordingHandlers();
    await using worker = createWorker({ ...workerOptions(), handlers });
    await worker.start();
    const { error } = await fixture.spy.next("statement.errored", undefined, 20_000);
    await fixture.rows("alter table queue_jobs drop constraint refuses");
    expect(error.message).toContain("could not be checked");
    await waitUntil("both jobs have run", () => ran.length === 2);
    expect(ran).toEqual([1, 2]);
  });
});

test("enqueueMany, enqueueInBatch, step.job and whenFailed store sequenceNumber and holdKeyWhenFailed", async () => {
  const names = ["both", "plain", "limited", "latest", "followed"] as const;
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      names.map((name, n) => ({ name, payload: { key: name, n } })),
    ),
  );
  const withBatch = Object.assign(Object.create(fixture.db), { batch: () => undefined });
  await queue.enqueueInBatch(withBatch, "both", { n: 5 });
  const handlers = defineHandlers(queue, fixture.db, {
    ...createRecordingHandlers(4).handlers,
    plain: async ({ step }) => void (await step.job("both", { n: 6 })),
  });
  await drainJobs({ queue, db: fixture.db, handlers });
  const rows = await fixture.rows(
    "select concat_ws(' ', name, sequence_number, holds_key) as job from queue_jobs",
  );
  expect(rows.map(({ job }) => String(job)).toSorted()).toEqual([
    "alarm 4 t",
    "both 0 t",
    "both 5 t",
    "both 6 t",
    "followed t",
    "latest",
    "limited 2",
    "plain",
  ]);
});

test("no job overtakes a failed job while workers, producers and an operator race", async () => {
  const keys = [0, 1, 2, 3];
  const jobNumbers = (key: number) => [0, 1, 2, 3, 4, 5].map((n) => key * 10 + n);
  const fails = (n: number) => n % 2 === 0;
  const { ran, handlers } = createRecordingHandlers(...keys.flatMap(jobNumbers).filter(fails));
  await using one = createWorker({ ...workerOptions(), handlers });
  await using other = createWorker({ ...workerOptions(), handlers });
  await Promise.all([one.start(), other.start()]);
  const produce = async (key: number) => {
    for (const n of jobNumbers(key)) {
      await enqueue(fixture.db, key < 2 ? "holding" : "both", { key: String(key), n });
      // Make the next enqueue race with this job's failure or requeue.
      await waitUntil(`job ${n} has started`, () => ran.includes(n));
    }
  };
  const decide = async () => {
    for (const { head } of await admin.listBlockedKeys(fixture.db))
      await admin.requeue(fixture.db, head.id);
    return fixture.spy.all("job.done").length === 24;
  };
  await Promise.all([...keys.map(produce), waitUntil("all jobs are done", decide)]);
  for (const key of keys)
    expect(ran.filter((n) => jobNumbers(key).includes(n))).toEqual(
      jobNumbers(key).flatMap((n) => (fails(n) ? [n, n] : [n])),
    );
}, 60_000);

test("rejects invalid ordering options and sequence numbers that are not safe integers", async () => {
  const payload = z.object({});
  const orderingKey = () => "a";
  const debounce = { delay: { milliseconds: 1 }, maxDelay: { milliseconds: 1 } };
  for (const rule of [{ holdKeyWhenFailed: true }, { sequenceNumber: () => 1 }]) {
    expect(() => defineJob({ payload, ...rule })).toThrow("require an orderingKey");
    expect(() => defineJob({ payload, orderingKey, debounce, ...rule })).toThrow("no debounce");
  }
  for (const option of ["holdKeyWhenFailed", "sequenceNumber"])
    expect(() => defineJob({ payload, orderingKey, [option]: 1 })).toThrow(option);
  for (const n of [1.5, 2 ** 53])
    await expect(add("numbered", n)).rejects.toMatchObject({
      code: "INVALID_OPTION",
      message: expect.stringContaining("a safe integer"),
    });
});
