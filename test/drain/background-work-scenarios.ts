import { createQueue, defineJob, defineJobs, FailJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { defineHandlers } from "drizzle-queue/worker";
import { expect } from "vitest";
import { z } from "zod";
import type { Fixture } from "../support/fixture.js";

const payload = z.object({});
const HOUR = { delay: { hours: 1 } };

/** Jobs for reproducing each state that a long-running worker only detects by a periodic check. */
export const queue = createQueue({
  jobs: defineJobs({
    note: defineJob({ payload }),
    /** No worker runs this job. */
    foreign: defineJob({ payload, queue: "foreign" }),
    /** No worker runs this job. It has the same ordering key as `ordered`. */
    foreignHead: defineJob({ payload, orderingKey: () => "a" }),
    shared: defineJob({ payload, idempotencyKey: () => "one", queue: "shared" }),
    sharing: defineJob({ payload }),
    racing: defineJob({ payload }),
    snoozing: defineJob({ payload }),
    sleeping: defineJob({ payload }),
    asking: defineJob({ payload }),
    ordered: defineJob({ payload, orderingKey: () => "a" }),
    serializing: defineJob({ payload }),
    holding: defineJob({
      payload: z.object({ fails: z.boolean() }),
      orderingKey: () => "b",
      holdKeyWhenFailed: true,
    }),
    followed: defineJob({ payload, maxAttempts: 1, whenFailed: "followUp" }),
    followUp: defineJob({ payload: z.unknown() }),
    keyed: defineJob({ payload, queue: "keyed", limitKey: () => "a" }),
  }),
  limits: { keyed: { running: 10, perKey: { running: 1 } } },
  messages: { approved: z.object({}) },
});

const admin = createAdmin({ queue });

export const only = Object.keys(queue.jobs).filter(
  (name) => !name.startsWith("foreign"),
) as (keyof typeof queue.jobs)[];

/**
 * Controls whether the `snoozing` job snoozes before its first step, and whether the `holding` job
 * honours `fails` in its payload.
 */
const mode = { snoozes: false, fails: true };

const noop = (): void => undefined;

export const createHandlers = (db: Fixture["db"]) =>
  defineHandlers(queue, {
    note: noop,
    foreign: noop,
    foreignHead: noop,
    shared: noop,
    ordered: noop,
    followed: noop,
    followUp: noop,
    keyed: noop,
    sharing: async ({ step }) => void (await step.job("shared", {})),
    async racing({ step }) {
      await Promise.race([step.job("foreign", {}).catch(noop), step.sleep("week", { days: 7 })]);
    },
    async snoozing({ step }) {
      if (mode.snoozes) throw new SnoozeJob(HOUR);
      await step.job("foreign", {});
    },
    sleeping: ({ step }) => step.sleep("week", { days: 7 }),
    asking: async ({ step }) => void (await step.waitFor("approved", "a")),
    async serializing() {
      await db.transaction((tx) => queue.enqueue(tx, "ordered", {}), {
        isolationLevel: "serializable",
      });
    },
    holding({ payload: { fails } }) {
      if (fails && mode.fails) throw new FailJob("no");
    },
  });

type Change = (tx: Parameters<Parameters<Fixture["db"]["transaction"]>[0]>[0]) => Promise<unknown>;

/** Runs a scenario's jobs, using a drain, `drainJobs` or a worker. */
export interface Runner {
  readonly fixture: Fixture;
  /**
   * Applies a change in a transaction, and resolves once the runner reports that no work remains.
   */
  applyAndDrain(change: Change): Promise<void>;
}

const EXPIRED_LEASE_SQL =
  "status = 'running', attempts = 1, lease_version = 1, locked_by = 'dead', lease_until = now()";

const findJobId = async ({ rows }: Fixture, name: string): Promise<number> => {
  const [job] = await rows<{ id: number }>(
    "select min(id)::int as id from queue_jobs where name = $1",
    [name],
  );
  return job?.id ?? 0;
};

/**
 * Enqueues a dummy job to wake an idle worker after a change that sends no notification. The worker
 * must then detect that change itself.
 */
const enqueueWakeUpJob: Change = (tx) => queue.enqueue(tx, "note", {});

/** Returns each job's name and status, excluding the dummy wake-up jobs. */
export const readJobStates = async ({ rows }: Fixture): Promise<string[]> => {
  const jobs = await rows<{ state: string }>(
    "select name || ' ' || status as state from queue_jobs where name <> 'note' order by id",
  );
  return jobs.map(({ state }) => state);
};

interface Scenario {
  readonly name: string;
  run(runner: Runner): Promise<void>;
  /** The name and status that each job must have when the scenario ends. */
  readonly expectedStates: readonly string[];
}

/** Pending work that a long-running worker detects by a periodic check or after an admin action. */
export const SCENARIOS: readonly Scenario[] = [
  {
    name: "the second parent of a shared child",
    async run({ applyAndDrain }) {
      await applyAndDrain(async (tx) => {
        await admin.pauseQueue(tx, "shared");
        await queue.enqueue(tx, "sharing", {});
        await queue.enqueue(tx, "sharing", {});
      });
      await applyAndDrain((tx) => admin.resumeQueue(tx, "shared"));
    },
    expectedStates: ["sharing done", "sharing done", "shared done"],
  },
  {
    name: "an ordered job that a handler has enqueued in a serializable transaction",
    run: ({ applyAndDrain }) => applyAndDrain((tx) => queue.enqueue(tx, "serializing", {})),
    expectedStates: ["serializing done", "ordered done"],
  },
  {
    name: "an ordered job that the app has enqueued in a serializable transaction",
    run: ({ applyAndDrain }) =>
      applyAndDrain(async (tx) => {
        await tx.execute("set transaction isolation level serializable");
        await queue.enqueue(tx, "ordered", {});
      }),
    expectedStates: ["ordered done"],
  },
  {
    name: "a job whose child, in a race with a sleep, was cancelled",
    async run({ fixture, applyAndDrain }) {
      await applyAndDrain((tx) => queue.enqueue(tx, "racing", {}));
      const id = await findJobId(fixture, "foreign");
      await applyAndDrain((tx) => admin.cancel(tx, id));
    },
    expectedStates: ["racing done", "foreign cancelled"],
  },
  {
    name: "a job whose child was deleted",
    async run({ applyAndDrain }) {
      await applyAndDrain((tx) => queue.enqueue(tx, "racing", {}));
      await applyAndDrain(async (tx) => {
        await tx.execute("delete from queue_jobs where name = 'foreign'");
        await enqueueWakeUpJob(tx);
      });
    },
    expectedStates: ["racing done"],
  },
  {
    name: "a snoozed parent whose child has finished",
    async run({ fixture, applyAndDrain }) {
      mode.snoozes = false;
      await applyAndDrain((tx) => queue.enqueue(tx, "snoozing", {}));
      mode.snoozes = true;
      const id = await findJobId(fixture, "foreign");
      await applyAndDrain((tx) => admin.cancel(tx, id));
      const runs = await fixture.rows(
        "select lease_version from queue_jobs where name = 'snoozing'",
      );
      expect(runs).toEqual([{ lease_version: 2 }]);
    },
    expectedStates: ["snoozing queued", "foreign cancelled"],
  },
  {
    name: "an ordered job whose predecessor of another name was cancelled",
    async run({ fixture, applyAndDrain }) {
      await applyAndDrain(async (tx) => {
        await queue.enqueue(tx, "foreignHead", {});
        await queue.enqueue(tx, "ordered", {});
        await enqueueWakeUpJob(tx);
      });
      const id = await findJobId(fixture, "foreignHead");
      await applyAndDrain((tx) => admin.cancel(tx, id));
    },
    expectedStates: ["foreignHead cancelled", "ordered done"],
  },
  ...(["skip", "requeue"] as const).map(
    (action): Scenario => ({
      name: `an ordered job after a ${action} of the failed job that blocked it`,
      async run({ fixture, applyAndDrain }) {
        mode.fails = true;
        await applyAndDrain(async (tx) => {
          for (const fails of [true, false]) await queue.enqueue(tx, "holding", { fails });
        });
        mode.fails = false;
        const id = await findJobId(fixture, "holding");
        await applyAndDrain((tx) => admin[action](tx, id));
      },
      expectedStates: [action === "skip" ? "holding failed" : "holding done", "holding done"],
    }),
  ),
  {
    name: "a job that is rescheduled to an earlier time",
    async run({ fixture, applyAndDrain }) {
      const delay = { days: 1 };
      const { id } = await queue.enqueueNow(fixture.db, "keyed", {}, { delay });
      await applyAndDrain((tx) => admin.reschedule(tx, id, { runAt: new Date(0) }));
    },
    expectedStates: ["keyed done"],
  },
  {
    name: "a sleep that an operator has ended, and a message",
    async run({ fixture, applyAndDrain }) {
      await applyAndDrain(async (tx) => {
        await queue.enqueue(tx, "sleeping", {});
        await queue.enqueue(tx, "asking", {});
      });
      const id = await findJobId(fixture, "sleeping");
      await applyAndDrain((tx) => admin.runNow(tx, id));
      await applyAndDrain((tx) => queue.send(tx, "approved", "a", {}));
    },
    expectedStates: ["sleeping done", "asking done"],
  },
  {
    name: "expired leases: a job with a limit key, a suspected poison job, and a last attempt with a follow-up",
    run: ({ applyAndDrain }) =>
      applyAndDrain(async (tx) => {
        await queue.enqueue(tx, "keyed", {});
        await queue.enqueue(tx, "followed", {});
        await queue.enqueue(tx, "shared", {});
        await tx.execute(
          `update queue_jobs set ${EXPIRED_LEASE_SQL}, expired_leases = 2 * (name = 'shared')::int`,
        );
      }),
    expectedStates: ["keyed done", "followed failed", "shared done", "followUp done"],
  },
];
