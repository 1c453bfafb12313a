import { sql } from "drizzle-orm";
import { createQueue, type Duration, defineJob, type TxOf } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { onTestFinished } from "vitest";
import { z } from "zod";
import type { AppDatabase } from "../support/drivers.js";
import { createEventSpy } from "../support/events.js";
import { openFixture } from "../support/fixture.js";
import { dropRoles, uniqueRole } from "../support/roles.js";
import { waitUntil } from "../support/wait-until.js";

type Db = AppDatabase["db"];

/** Each way in which a job can need the app's pool. */
export const KINDS = ["commit", "step", "batch", "parent", "query", "stepQuery"] as const;
type Kind = (typeof KINDS)[number];

interface Hooks {
  readonly concurrency?: number;
  /** Wraps the call of `commit` in jobs of that kind. */
  readonly aroundCommit?: (commit: () => Promise<unknown>) => Promise<unknown>;
  readonly inCommit?: (tx: TxOf<Db>) => Promise<unknown>;
}

/** For tests that skip time. */
export const LONG_LEASE_MS = 3_600_000;
export const LONG_LEASE = { lease: { milliseconds: LONG_LEASE_MS }, timeout: null };

export const eachDoneOnce = (count: number) => ({
  jobs: Array(count).fill({ status: "done", attempts: 1 }),
  effects: count,
});

/** An app with its own database and role, whose jobs fail at their first counted error. */
export async function openApp(overrides: { lease?: Duration; timeout?: Duration | null } = {}) {
  const fixture = await openFixture();
  const role = uniqueRole("app");
  await fixture.pool.query(`
    create table effects (n int);
    create role ${role} login password 'old';
    grant all on all tables in schema public to ${role};
    grant all on all sequences in schema public to ${role}`);
  onTestFinished(() => fixture.close().then(() => dropRoles(role)));
  const options = { payload: z.void(), retryIf: () => false, lease: { seconds: 3 }, ...overrides };
  const job = defineJob(options);
  const child = defineJob({ ...options, orderingKey: () => "a" });
  const queue = createQueue({
    jobs: { commit: job, step: job, batch: job, parent: job, query: job, stepQuery: job, child },
  });
  const jobs = () =>
    fixture.rows<{ status: string; attempts: number; error: string | null }>(
      "select status, attempts, last_error as error from queue_jobs where name <> 'child' order by id",
    );
  const finishedJobs = async () => {
    await waitUntil("all jobs have finished", async () =>
      (await jobs()).every(({ status }) => !/queued|running/.test(status)),
    );
    return jobs();
  };
  return {
    fixture,
    role,
    url: Object.assign(new URL(fixture.url), { username: role, password: "old" }).href,
    jobs,
    finishedJobs,
    enqueue: (kinds: readonly Kind[], maxAttempts?: number) =>
      fixture.db.transaction(async (tx) => {
        for (const kind of kinds)
          await queue.enqueue(tx, kind as "commit", undefined, { maxAttempts });
      }),
    outcome: async () => ({
      jobs: await finishedJobs(),
      effects: (await fixture.rows("select from effects")).length,
    }),
    async startWorker(app: AppDatabase, { concurrency = 10, aroundCommit, inCommit }: Hooks = {}) {
      const { db } = app;
      const spy = createEventSpy();
      const read = async () => void (await db.execute(sql`select 1`));
      const write = async (tx: TxOf<Db>) => {
        await inCommit?.(tx);
        await tx.execute(sql`insert into effects values (1)`);
      };
      const worker = createWorker({
        queue,
        db,
        concurrency,
        pollInterval: { milliseconds: 100 },
        instrumentation: spy.listener,
        handlers: {
          commit: ({ commit }) => aroundCommit?.(() => commit(write)) ?? commit(write),
          // Catching the error must not complete the job without its effect.
          step: ({ step }) => step.commit("write", write, { maxAttempts: 1 }).catch(() => {}),
          batch: { batch: { max: 10 }, run: ({ commit }) => commit(write) },
          parent: ({ step }) => step.job("child", undefined),
          child: ({ commit }) => commit(write),
          query: ({ commit }) => read().then(() => commit(write)),
          async stepQuery({ step, commit }) {
            await step("read", read, { maxAttempts: 1 });
            await commit(write);
          },
        },
      });
      onTestFinished(async () => {
        await worker.stop({ gracePeriod: { seconds: 0 } });
        await app.close();
      });
      await worker.start();
      await waitUntil("the worker is ready", () => worker.health().isReady);
      return { worker, spy };
    },
  };
}
