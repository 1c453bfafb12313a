/** An app whose real worker or drain writes the rows of a situation, and a way to age those rows. */
import { randomUUID } from "node:crypto";
import { createQueue, defineJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { rollUpActivity } from "../../../src/features/activity/sql.js";
import { isDue, isReady } from "../../../src/row/states.js";
import { createGate, type Fixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

export const RUNNERS = ["worker", "drain"] as const;
export type Runner = (typeof RUNNERS)[number];

/** Every payload, key, tenant and error text contains this. */
export const SECRET = "s3cret";

const payload = z.object({
  does: z.enum(["succeed", "throw", "snooze", "throttle", "429", "sleep", "wait", "hang"]),
  secret: z.string(),
});
type Behaviour = z.infer<typeof payload>["does"];

/** A backoff that allows `count` attempts in each run, if the runs are a minute apart. */
const attemptsPerRun = (count: number) => (attempt: number) => (attempt % count === 0 ? 59_000 : 0);

export const queue = createQueue({
  jobs: {
    mail: defineJob({ payload, backoff: attemptsPerRun(1) }),
    sync: defineJob({ payload, backoff: attemptsPerRun(2) }),
    stubborn: defineJob({ payload, backoff: attemptsPerRun(5), maxAttempts: 25 }),
    report: defineJob({ payload, backoff: () => 0 }),
    book: defineJob({ payload, orderingKey: ({ secret }) => secret, holdKeyWhenFailed: true }),
    render: defineJob({ payload, queue: "video" }),
    importRow: defineJob({ payload, queue: "imports" }),
    callApi: defineJob({ payload, queue: "api" }),
    onboard: defineJob({ payload, queue: "imports" }),
    reindex: defineJob({
      payload,
      debounce: { key: () => "all", delay: { minutes: 50 }, maxDelay: { days: 1 } },
    }),
    perCustomer: defineJob({ payload, queue: "customers", limitKey: () => randomUUID() }),
    convert: defineJob({ payload, queue: "files" }),
  },
  limits: {
    imports: { starts: { count: 2, per: { minutes: 5 } } },
    customers: { perKey: { running: 3 } },
    files: { running: 1 },
  },
  context: {
    schema: z.object({ tenant: z.string() }).optional(),
    tenant: (context) => context?.tenant ?? null,
    current: () => ({ tenant: SECRET }),
  },
  messages: { approved: z.string() },
});
/** The same app after a deploy that has removed its limits. */
export const unlimitedQueue = { ...queue, limits: {} };
export const admin = createAdmin({ queue });
type JobName = keyof typeof queue.jobs;

interface RunOptions {
  readonly only?: readonly JobName[];
  readonly queues?: readonly string[];
  readonly schedules?: Record<
    string,
    { job: "mail"; cron: string; payload: z.infer<typeof payload> }
  >;
  readonly userSchedules?: boolean;
  readonly queue?: typeof queue;
  /** How many due jobs a worker cannot start. @default 0 */
  readonly leaves?: number;
  /** A query that returns a row once a worker has done its other work. */
  readonly until?: string;
}

const BACKDATE_SQL = `
  select format('update %I set %s', table_name, string_agg(format('%1$I = %1$I - %2$L::interval', column_name, $1::text), ', ')) as sql
  from information_schema.columns
  where table_schema = 'public' and table_name like 'queue%' and data_type = 'timestamp with time zone'
  group by table_name`;

const ALL_JOBS_SQL = "select jsonb_agg(job)::text as jobs from queue_jobs as job";

/** The times in the error history are JSON. */
const BACKDATE_ERRORS_SQL = `
  update queue_jobs set error_history = (
    select jsonb_agg(error || jsonb_strip_nulls(jsonb_build_object(
      'at', (error ->> 'at')::timestamptz - $1::interval,
      'startedAt', (error ->> 'startedAt')::timestamptz - $1::interval,
      'dueAt', (error ->> 'dueAt')::numeric - extract(epoch from $1::interval))) order by nth)
    from jsonb_array_elements(error_history) with ordinality as entry (error, nth)
  ) where error_history is not null`;

const TAKE_ACTIVITY_SQL = `
  with taken as (delete from queue_activity returning *)
  select queue, name, done, failed, retried, waited, took from taken where minutes = 1`;

const WRITE_ACTIVITY_SQL = `
  insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  select 1, date_trunc('minute', now()) - ($2 - minute) * interval '1 minute', queue, name,
    sum(done), sum(failed), sum(retried), max(waited), max(took)
  from jsonb_to_recordset($1) as (minute int, queue text, name text, done int, failed int, retried int, waited int[], took int[])
  group by minute, queue, name`;

export type Scene = ReturnType<typeof createScene>;

export function createScene(fixture: Fixture, runner: Runner) {
  const { db } = fixture;
  /** Kept here until the end, so that a real minute that ends meanwhile changes no count. */
  const activity: object[] = [];
  let minute = 0;
  let hanging = 0;
  let release = createGate();

  const handlers = defineHandlers(queue, {
    async mail({ payload: { does, secret }, step, signal }) {
      plain({ payload: { does, secret } });
      if (does === "sleep") await step.sleep("trial", { days: 14 });
      if (does === "wait") await step.waitFor("approved", secret, { days: 7 });
      if (does !== "hang") return;
      await step("first", () => null);
      hanging += 1;
      signal.addEventListener("abort", release.open);
      await release.opened;
      signal.throwIfAborted();
    },
    sync: plain,
    stubborn: plain,
    report: plain,
    book: plain,
    render: plain,
    importRow: plain,
    callApi: plain,
    onboard: ({ step }) => step.sleep("trial", { days: 14 }),
    reindex: plain,
    perCustomer: plain,
    convert: plain,
  });
  const base = { queue, db, handlers, instrumentation: fixture.spy.listener };

  async function takeActivity(): Promise<void> {
    for (const row of await fixture.rows(TAKE_ACTIVITY_SQL)) activity.push({ ...row, minute });
  }

  async function restoreJobs(rows: string | undefined): Promise<void> {
    await fixture.rows("delete from queue_jobs");
    await fixture.rows(
      "insert into queue_jobs overriding system value select * from jsonb_populate_recordset(null::queue_jobs, $1)",
      [rows],
    );
  }

  async function isIdle({ leaves = 0, until = "select" }: RunOptions): Promise<boolean> {
    if ((await fixture.rows(until)).length === 0) return false;
    const open = `select status from queue_jobs where status = 'running' or (${isReady()} and ${isDue()} and isfinite(available_at))`;
    const jobs = await fixture.rows<{ status: string }>(open);
    return jobs.length <= leaves && jobs.every(({ status }) => status === "queued");
  }

  /** Runs every job that can start, and then stops the runner. */
  async function run(options: RunOptions = {}, used = handlers): Promise<void> {
    const { leaves: _leaves, until: _until, ...rest } = options;
    const served = { ...rest, handlers: used };
    if (runner === "drain") {
      await createDrain({ ...base, ...served, maxDuration: { seconds: 30 } }).now();
    } else {
      const worker = createWorker({ ...base, ...served, pollInterval: { milliseconds: 50 } });
      await worker.start();
      await waitUntil("the worker is idle", () => isIdle(options));
      await worker.stop();
    }
    await takeActivity();
  }

  return {
    fixture,
    runner,
    run,

    async enqueue(
      name: JobName,
      does: Behaviour,
      {
        count = 1,
        ...options
      }: { count?: number; maxAttempts?: number; delay?: { hours: number } } = {},
    ): Promise<void> {
      for (let made = 0; made < count; made += 1)
        await queue.enqueueNow(db, name, { does, secret: SECRET }, options);
    },

    /** Moves every stored time into the past. */
    async pass(minutes: number): Promise<void> {
      minute += minutes;
      const updates = await fixture.rows<{ sql: string }>(BACKDATE_SQL, [`${minutes} minutes`]);
      await fixture.pool.query(updates.map(({ sql }) => sql).join(";"));
      await fixture.rows(BACKDATE_ERRORS_SQL, [`${minutes} minutes`]);
      if (minutes >= 5)
        await fixture.rows("update queue_limits set starts = '[]', pending_starts = '{}'");
    },

    /** Leaves the jobs as they were while one of them ran, as if the process had been killed. */
    async runAndDie(): Promise<void> {
      const running = run();
      await waitUntil("a job hangs", () => hanging > 0);
      const [before] = await fixture.rows<{ jobs: string }>(ALL_JOBS_SQL);
      release.open();
      await running;
      activity.length = 0;
      await restoreJobs(before?.jobs);
    },

    /** Leaves the due jobs as if a worker had claimed them, with a lease that ends in `minutes`. */
    async claimAndVanish(minutes = 0): Promise<void> {
      await fixture.rows(
        `update queue_jobs set status = 'running', attempts = attempts + 1, lease_version = lease_version + 1,
           locked_by = 'gone', started_at = now(), lease_until = now() + $1 * interval '1 minute'
         where status = 'queued' and ${isDue()}`,
        [minutes],
      );
    },

    /**
     * Has a runner recover the expired leases, and leaves the jobs as they were when it called a
     * handler, as if that had killed it.
     */
    async recoverAndDie(): Promise<void> {
      let rows: string | undefined;
      const die = async (): Promise<void> => {
        const [found] = await fixture.rows(ALL_JOBS_SQL);
        rows ??= found?.["jobs"];
      };
      await fixture.rows("update queue_jobs set lease_until = now() where status = 'running'");
      await run({}, { ...handlers, mail: die });
      activity.length = 0;
      await restoreJobs(rows);
    },

    /** Starts a job that hangs, and lets a shutdown or the drain's deadline interrupt it. */
    async runAndInterrupt(): Promise<void> {
      hanging = 0;
      release = createGate();
      if (runner === "drain") {
        const drain = createDrain({ ...base, maxDuration: { seconds: 5 } });
        await waitUntil("a job is cut off", async () => (await drain.now()).cutOff > 0);
      } else {
        const worker = createWorker(base);
        await worker.start();
        await waitUntil("a job hangs", () => hanging > 0);
        await worker.stop({ gracePeriod: { seconds: 0 } });
      }
      await takeActivity();
    },

    /** Stores the activity of all runs. Its minute rows remain, however old they are. */
    async finish(): Promise<void> {
      await fixture.rows(WRITE_ACTIVITY_SQL, [JSON.stringify(activity), minute]);
      // The first call only creates the watermark.
      await rollUpActivity(drizzleExecutor(db), queue.tables);
      await rollUpActivity(drizzleExecutor(db), queue.tables);
    },
  };
}

function plain({ payload: { does, secret } }: { payload: z.infer<typeof payload> }): void {
  if (does === "throw") throw new Error(`The key ${secret} was revoked`);
  if (does === "snooze") throw new SnoozeJob({ delay: { hours: 2 } });
  if (does === "429") throw new SnoozeJob({ delay: { minutes: 10 }, throttle: "queue" });
  if (does === "throttle") throw new SnoozeJob({ delay: { hours: 2 }, throttle: "queue" });
}
