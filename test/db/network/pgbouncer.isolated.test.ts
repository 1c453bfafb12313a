import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { hasPgBouncer, type PgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { waitUntil } from "../../support/wait-until.js";

const jobs = defineJobs({
  effect: defineJob({
    payload: z.object({ n: z.number() }),
    idempotencyKey: ({ n }) => String(n),
    lease: { seconds: 9 },
    backoff: { milliseconds: 50 },
  }),
});

const ask = defineJob({
  payload: z.string(),
  limitKey: (tenant) => tenant,
  tags: (tenant) => ({ tenant }),
});
const chat = defineJob({ payload: z.void(), output: z.string(), backoff: () => 0 });
const HOUR_MS = 3_600_000;

const skipNote = hasPgBouncer()
  ? ""
  : " (skipped: PgBouncer is missing, apt-get install pgbouncer)";

describe.skipIf(!hasPgBouncer()).each(DRIVERS)(
  `workers behind PgBouncer in transaction mode, on $driver${skipNote}`,
  ({ open }) => {
    let fixture: Fixture;
    let bouncer: PgBouncer;

    beforeAll(async () => {
      fixture = await openFixture();
      await fixture.rows("create table effects (n integer not null)");
      // With fewer server connections than clients, PgBouncer constantly reassigns sessions.
      bouncer = await startPgBouncer(fixture.url, 3);
    });
    afterEach(() => fixture.clear());
    afterAll(async () => {
      await bouncer.stop();
      await fixture.close();
    });

    test("two workers behind PgBouncer complete every job exactly once", async () => {
      const { spy } = fixture;
      const queue = createQueue({ jobs, instrumentation: spy.listener });
      const apps = [1, 2].map(() => open(bouncer.url, { max: 4, throughPooler: true }));
      const workers = apps.map(({ db }) =>
        createWorker({
          queue,
          db,
          throughPooler: true,
          concurrency: 4,
          pollInterval: { milliseconds: 200 },
          handlers: {
            async effect({ payload: { n }, job, commit, signal }) {
              if (n === 1 && job.attempt === 1) throw new Error("once");
              if (n === 2) await waitForThreeRenewals(() => spy.all("leases.renewed").length);
              signal.throwIfAborted();
              await commit(async (tx) => {
                await tx.execute(sql`insert into effects (n) values (${n})`);
              });
            },
          },
        }),
      );
      await Promise.all(workers.map((worker) => worker.start()));
      const items = Array.from({ length: 200 }, (_, n) => ({
        name: "effect" as const,
        payload: { n },
      }));
      await fixture.db.transaction((tx) => queue.enqueueMany(tx, items.slice(0, 199)));
      await waitUntil("199 jobs are done", () => spy.all("job.done").length === 199);
      await fixture.db.transaction((tx) => queue.enqueue(tx, "effect", { n: 199 }));
      await waitUntil("the last job is done", () => spy.all("job.done").length === 200);
      await Promise.all(workers.map((worker) => worker.stop()));
      await Promise.all(apps.map(({ close }) => close()));

      expect(spy.all("statement.errored")).toEqual([]);
      expect(spy.all("lease.lost")).toEqual([]);
      expect(spy.all("attempt.errored")).toHaveLength(1);
      expect(await fixture.rows("select n from effects order by n")).toEqual(
        Array.from({ length: 200 }, (_, n) => ({ n })),
      );
    });

    test("behind PgBouncer, a job's output stream omits what failed steps and commits wrote", async () => {
      const queue = createQueue({ jobs: { chat }, instrumentation: fixture.spy.listener });
      const { db, close } = open(bouncer.url, { max: 4, throughPooler: true });
      const job = await queue.enqueueNow(db, "chat", undefined);
      const chunks: string[] = [];
      const worker = createWorker({
        queue,
        db,
        throughPooler: true,
        pollInterval: { milliseconds: 50 },
        handlers: {
          async chat({ output, log, step, commit, job: { attempt } }) {
            await step.commit("first", async (_tx, own) => own.output.write('a "b" \\ \0'));
            await step("second", async (_key, { output }) => {
              log.info("tried");
              output.write(`try ${attempt}`);
              await waitUntil("the watcher has received the chunk", () =>
                chunks.includes(`try ${attempt}`),
              );
              if (attempt === 1) throw new Error("once");
            });
            await commit(() => output.write("last"));
          },
        },
      });
      await worker.start();
      for await (const { output } of queue.watch(db, job, { showOutput: true }))
        chunks.splice(output.from, Infinity, ...output.chunks);
      await worker.stop();
      const { log } = await createAdmin({ queue }).readOutput(db, job.id);
      await close();
      expect(chunks).toEqual(['a "b" \\ \0', "try 2", "last"]);
      expect(log).toMatchObject([{ attempt: 1 }, { attempt: 2 }]);
      expect(fixture.spy.all("statement.errored")).toEqual([]);
    });

    test("per-key rate limits, throttles and job counts by tag work behind PgBouncer", async () => {
      const limits = { default: { perKey: { starts: { count: 2, perMs: HOUR_MS } } } };
      const queue = createQueue({ jobs: { ask }, limits, instrumentation: fixture.spy.listener });
      const admin = createAdmin({ queue });
      const { db, close } = open(bouncer.url, { max: 4, throughPooler: true });
      for (const tenant of ["held", "held", "rated", "rated", "rated"])
        await queue.enqueueNow(db, "ask", tenant);
      let shouldSnooze = true;
      const worker = createWorker({
        queue,
        db,
        throughPooler: true,
        concurrency: 1,
        pollInterval: { milliseconds: 50 },
        handlers: {
          ask({ payload: tenant }) {
            if (tenant === "held" && shouldSnooze)
              throw new SnoozeJob({ delay: { milliseconds: HOUR_MS }, throttle: "limitKey" });
          },
        },
      });
      const expectCounts = (tenant: string, queued: number, done: number) =>
        expect
          .poll(() => admin.countTaggedJobs(db, { tags: { tenant } }))
          .toMatchObject({ queued, done });
      await worker.start();
      await expectCounts("rated", 1, 2);
      await fixture.spy.next("job.snoozed");
      shouldSnooze = false;
      const starts = { count: 3, perMs: HOUR_MS };
      await db.transaction((tx) =>
        admin.setLimit(tx, { queue: "default", limitKey: "rated" }, { starts }),
      );
      await expectCounts("rated", 0, 3);
      await expectCounts("held", 2, 0);
      expect(await admin.clearThrottle(db, { queue: "default", limitKey: "held" })).toBe(true);
      await expectCounts("held", 1, 1);
      expect(await admin.findJobs(db, { tags: { tenant: "held" } })).toHaveLength(2);
      await worker.stop();
      await close();
      expect(fixture.spy.all("statement.errored")).toEqual([]);
    });
  },
);

async function waitForThreeRenewals(count: () => number): Promise<void> {
  const before = count();
  await waitUntil("the lease was renewed three times", () => count() >= before + 3);
}
