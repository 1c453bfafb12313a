/** An app of any release, whose jobs are handed back, cut off, retried and snoozed on request. */
import { once } from "node:events";
import type { ProblemOptions } from "drizzle-queue/admin";
import { vi } from "vitest";
import { z } from "zod";
import type { Release } from "../../compatibility/releases.js";
import type { AppDatabase } from "../../support/drivers.js";
import { createGate, type Fixture } from "../../support/fixture.js";

/** The minutes of a drain's call. Its clock is simulated. */
const CALL_MINUTES = 50;

const ALL_TIMES_SQL = `
  select format('update %I set %s', table_name, string_agg(format('%1$I = %1$I - %2$L::interval', column_name, $1::text), ', ')) as sql
  from information_schema.columns
  where table_name in ('queue_jobs', 'queue_steps') and data_type = 'timestamp with time zone'
  group by table_name`;

/** Moves the times of all jobs and steps into the past. */
export async function passMinutes({ rows }: Pick<Fixture, "rows">, minutes: number): Promise<void> {
  const updates = await rows<{ sql: string }>(ALL_TIMES_SQL, [`${minutes} minutes`]);
  await rows(updates.map(({ sql }) => sql).join(";"));
}

/** Makes the run that has just ended begin earlier. */
export async function lengthenRun({ rows }: Pick<Fixture, "rows">, minutes: number): Promise<void> {
  const columns = ["created_at", "available_at", "started_at", "first_due_at", "cut_off_at"];
  const moves = columns.map((column) => `${column} = ${column} - interval '${minutes} minutes'`);
  await rows(`update queue_jobs set ${moves.join()}`);
}

/** What a job does in one run. A batch fails if it reads `step`. */
type Work = (args: {
  readonly signal: AbortSignal;
  readonly step?: {
    (name: string, run: () => null): Promise<unknown>;
    sleep(name: string, time: { minutes: number }): Promise<unknown>;
  };
}) => unknown;

export function createWaitingApp(release: Release, db: AppDatabase["db"] | Fixture["db"]) {
  const { createQueue, defineJob, SnoozeJob } = release.queue;
  const settings = { payload: z.null(), lease: { days: 1 }, timeout: null, maxAttempts: 25 };
  const queue = createQueue({
    jobs: {
      urgent: defineJob(settings),
      report: defineJob({ ...settings, backoff: { minutes: 5 } }),
      batched: defineJob({ ...settings, backoff: { minutes: 5 } }),
    },
  });
  const admin = release.admin.createAdmin({ queue });

  function toOptions(work: Work, urgent = () => {}) {
    const handler = async (args: Parameters<Work>[0]) => void (await work(args));
    const handlers = { urgent, report: handler, batched: { batch: { max: 2 }, run: handler } };
    return { queue, db, concurrency: 1, instrumentation: [], handlers };
  }

  async function hang(signal: AbortSignal): Promise<never> {
    if (!signal.aborted) await once(signal, "abort");
    throw signal.reason;
  }

  /** Runs the one due job in a worker, which then stops. */
  async function runInWorker(work: Work, graceSeconds = 60): Promise<void> {
    const started = createGate();
    const worker = release.worker.createWorker(
      toOptions((args) => {
        started.open();
        return work(args);
      }),
    );
    await worker.start();
    await started.opened;
    await worker.stop({ gracePeriod: { seconds: graceSeconds } });
  }

  async function run(work: Work, runner = "worker"): Promise<void> {
    if (runner === "worker") return runInWorker(work);
    await release.drain.createDrain({ ...toOptions(work), maxDuration: { minutes: 1 } }).now();
  }

  return {
    queue,
    admin,

    async enqueue(name: "report" | "batched" = "report", hours = 0): Promise<number> {
      return (await queue.enqueueNow(db, name, null, { delay: { hours } })).id;
    },

    retry: (runner?: string) => run(() => Promise.reject(new Error("The API is down")), runner),
    snooze: (minutes: number, runner?: string) =>
      run(() => Promise.reject(new SnoozeJob({ delay: { minutes } })), runner),
    sleep: (minutes: number) => run(({ step }) => step?.sleep("pause", { minutes }), "drain"),

    /** Stops a worker while the job runs, as a deploy does. */
    handBack: () => runInWorker(({ signal }) => hang(signal), 0),

    /** Calls `observe` while the job runs, and then completes it. */
    async whileRunning<T>(observe: () => Promise<T>): Promise<T | undefined> {
      let seen: T | undefined;
      await runInWorker(async () => void (seen = await observe()));
      return seen;
    },

    /**
     * Calls a drain in which the job starts halfway through, and is aborted at the deadline.
     *
     * @param stepName A step that the job finishes first.
     */
    async cutOff(stepName?: string) {
      const now = performance.now.bind(performance);
      let skippedMs = 0;
      using _clock = vi.spyOn(performance, "now").mockImplementation(() => now() + skippedMs);
      const halfMs = CALL_MINUTES * 30_000;
      const work: Work = async (args) => {
        if (stepName !== undefined) await args.step?.(stepName, () => null);
        skippedMs = deadlineMs - 2_900 - now();
        await hang(args.signal);
      };
      await queue.enqueueNow(db, "urgent", null, { priority: 0 });
      const drain = release.drain.createDrain({
        ...toOptions(work, () => void (skippedMs += halfMs)),
        maxDuration: { minutes: CALL_MINUTES },
      });
      const deadlineMs = now() + 2 * halfMs;
      return await drain.now();
    },

    /** Calls a drain in which an urgent job holds the only slot until no other job may start. */
    async crowdOut() {
      const now = performance.now.bind(performance);
      let skippedMs = 0;
      using _clock = vi.spyOn(performance, "now").mockImplementation(() => now() + skippedMs);
      await queue.enqueueNow(db, "urgent", null, { priority: 0 });
      const takeCall = () => void (skippedMs = deadlineMs - 2_900 - now());
      const drain = release.drain.createDrain({
        ...toOptions(() => {}, takeCall),
        maxDuration: { minutes: CALL_MINUTES },
      });
      const deadlineMs = now() + CALL_MINUTES * 60_000;
      return await drain.now();
    },

    async listTexts(options?: ProblemOptions): Promise<string[]> {
      const problems = await admin.listProblems(db, options);
      return problems.flatMap(({ kind, text }) => (kind === "late" ? text : []));
    },
  };
}

/** Reports only the jobs that are unfinished after an hour. */
export const WITHIN_AN_HOUR = {
  lateAfter: { days: 9 },
  finishWithinByQueue: { default: { hours: 1 } },
} satisfies ProblemOptions;
