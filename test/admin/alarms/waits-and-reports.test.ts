import { createQueue, defineJob, type LimitOverride, type QueueLimits } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { runDoctor } from "../../operator/diagnosis/doctor.js";
import { readIncidents } from "../../operator/diagnosis/overview.js";
import { openFixture, waitUntilRegistered } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { admin, createScene, queue, SECRET } from "./scene.js";

const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Ages are rounded down to ten minutes, since the test takes some time too. */
async function listBacklogs() {
  return (await admin.listBacklogs(db)).map(({ queue, jobs, readyAgeMs }) => ({
    queue,
    jobs,
    readyMinutes: Math.floor(readyAgeMs / 600_000) * 10,
  }));
}

describe("readyAgeMs", () => {
  test("counts from the end of an expired lease, even in a queue without queued jobs", async () => {
    const scene = createScene(fixture, "worker");
    await scene.enqueue("mail", "hang");
    await scene.pass(60);
    await scene.runAndDie();
    await fixture.rows("update queue_jobs set lease_until = now() + interval '10 minutes'");
    expect(await listBacklogs()).toEqual([]);

    await scene.pass(30);

    expect(await listBacklogs()).toEqual([{ queue: "default", jobs: 0, readyMinutes: 20 }]);
  });

  test("counts from the sending of a message, until a worker delivers it", async () => {
    const scene = createScene(fixture, "worker");
    await scene.enqueue("mail", "wait");
    await scene.run();
    await db.transaction(async (tx) => {
      await queue.send(tx, "approved", "another key", "yes");
      await queue.send(tx, "approved", SECRET, "yes", { context: { tenant: "another tenant" } });
    });
    await scene.pass(60);
    expect(await listBacklogs()).toEqual([{ queue: "default", jobs: 1, readyMinutes: 0 }]);

    await db.transaction((tx) => queue.send(tx, "approved", SECRET, "yes"));
    await scene.pass(20);
    expect(await listBacklogs()).toEqual([{ queue: "default", jobs: 1, readyMinutes: 20 }]);

    await scene.run({ until: "select from queue_jobs where status = 'done'" });
    expect(await listBacklogs()).toEqual([]);
  });

  test("counts from the last start of an interrupted job", async () => {
    const scene = createScene(fixture, "worker");
    await scene.enqueue("mail", "hang");
    await scene.pass(60);
    expect(await listBacklogs()).toEqual([{ queue: "default", jobs: 1, readyMinutes: 60 }]);

    await scene.runAndInterrupt();
    expect(await listBacklogs()).toEqual([{ queue: "default", jobs: 1, readyMinutes: 0 }]);

    await scene.pass(20);
    expect(await listBacklogs()).toEqual([{ queue: "default", jobs: 1, readyMinutes: 20 }]);
  });
});

describe("the report on a queue that is behind", () => {
  const starts = { count: 2, per: { hours: 1 } };

  /** Returns the remedy for a late job in a queue that a worker serves. */
  async function readRemedy(
    limits: QueueLimits,
    override?: LimitOverride,
  ): Promise<string | undefined> {
    const job = defineJob({
      payload: z.null(),
      ...(limits["default"]?.perKey && { limitKey: () => "a" }),
    });
    const limited = createQueue({ jobs: { job }, limits });
    const worker = createWorker({ queue: limited, db, handlers: { job() {} } });
    await worker.start();
    await waitUntilRegistered(fixture);
    const { id } = await limited.enqueueNow(db, "job", null);
    await waitUntil("the job is done", async () => (await fixture.job(id))?.status === "done");
    const [stored] = await fixture.rows<{ workers: string }>(
      "select jsonb_agg(worker)::text as workers from queue_workers as worker",
    );
    await worker.stop();
    // A running worker would take the job below.
    await fixture.rows(
      "insert into queue_workers select * from jsonb_populate_recordset(null::queue_workers, $1) on conflict do nothing",
      [stored?.workers],
    );
    if (override)
      await createAdmin({ queue: limited }).setLimit(db, { queue: "default" }, override);
    await limited.enqueueNow(db, "job", null);
    await fixture.rows(
      "update queue_jobs set available_at = now() - interval '1 hour', created_at = now() - interval '1 hour'",
    );
    return (await runDoctor(fixture)).find(({ check }) => check === "backlog")?.remedy;
  }

  test("advises more workers if it has no limit", async () => {
    expect(await readRemedy({})).toMatch(/add workers or raise their concurrency\./);
  });

  test("advises more workers if the app has removed its limit", async () => {
    await readRemedy({ default: { running: 5 } });
    await fixture.rows("delete from queue_jobs where status = 'queued'");
    expect(await readRemedy({})).toMatch(/add workers/);
  });

  test.each<QueueLimits>([
    { default: { running: 5, starts: { ...starts, count: 50 } } },
    { default: { running: 50, perKey: { running: 3 } } },
  ])("advises more workers if they do not use up the limit %j", async (limits) => {
    expect(await readRemedy(limits)).toMatch(/add workers/);
  });

  const ONCE = { starts: { ...starts, count: 1 } };

  test.each<[string, QueueLimits, LimitOverride | undefined]>([
    ["default --starts", { default: ONCE }, undefined],
    ["default --limit-key a --starts", { default: { perKey: { running: 3, ...ONCE } } }, undefined],
    ["default --starts", { default: { starts: { ...starts, count: 50 } } }, ONCE],
  ])("advises set-limit %s at the limit %j, or %j", async (text, limits, override) => {
    const remedy = await readRemedy(limits, override);
    expect(remedy).toContain(`drizzle-queue set-limit ${text}`);
    expect(remedy).not.toContain("add workers");
  });

  test("does not blame a rate limit that the app has removed", async () => {
    await readRemedy({ default: ONCE });
    await fixture.rows("delete from queue_jobs where status = 'queued'");
    expect(await readRemedy({})).toMatch(/add workers/);
  });
});

test.each([
  { leaseEnds: "- interval '14 minutes'", says: "lost its worker 14 min ago" },
  { leaseEnds: "+ interval '14 minutes'", says: "has been running for 15 min" },
])("the report says that a job that blocks its key $says", async ({ leaseEnds, says }) => {
  const scene = createScene(fixture, "worker");
  await scene.enqueue("book", "succeed", { count: 3 });
  await scene.pass(15);
  await fixture.rows(
    `update queue_jobs set status = 'running', attempts = 1, lease_version = 1, locked_by = 'gone',
       started_at = created_at, lease_until = now() ${leaseEnds} where blockers = 0`,
  );
  const facts = (await readIncidents(db)).map(({ fact }) => fact);
  expect(facts).toContainEqual(expect.stringContaining(`which ${says}. 2 jobs are waiting.`));
});
