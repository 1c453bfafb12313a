import type { Executor } from "../drizzle/executor.js";
import type { PgDatabase } from "../drizzle/transaction.js";
import type { QueueEvent } from "../instrumentation/instrumentation.js";
import type { ServedJobs } from "../queries/operate/find-next-due.js";
import { type DueTime, listDueTimes } from "../queries/operate/list-due-times.js";
import { type JobVersion, makeDue } from "../queries/operate/make-due.js";
import { passTime } from "../queries/steps/pass-time.js";
import { stepsInUse } from "../queries/steps/steps-in-use.js";
import type { TableNames } from "../tables/table-names.js";
import type { CheckedHandlers } from "../worker/attempt/check-handlers.js";
import type { Workload } from "../worker/workload.js";
import { createTestClock, type TestClock } from "./test-clock.js";

/**
 * The time of one call of `drainJobs`. The database's clock cannot be moved. So the clock of the handlers jumps to
 * what is due next, waits come as much nearer, and the jobs whose time has come are made due.
 */
export interface DrainTime {
  event(event: QueueEvent): void;
  /** Makes handlers that see this time. */
  showTo(handlers: CheckedHandlers): CheckedHandlers;
  /** Notes the jobs that wait for their time. Call it before the worker starts. */
  begin(database: TimedDatabase): Promise<void>;
  /** Jumps to what is due next, unless the worker has found work meanwhile. Answers false if nothing is left to wait for. */
  jump(database: TimedDatabase, workload: Pick<Workload, "whileIdle">): Promise<boolean>;
}

/** Where the jobs are, and which of them the worker serves. */
export interface TimedDatabase {
  readonly executor: Executor;
  readonly tables: TableNames;
  readonly served: ServedJobs;
}

/** What is known of a job. Its times say how far the clock was ahead, in milliseconds. */
interface JobTime {
  /** Tells it from a later job of the same id. */
  readonly createdMs: number;
  readonly atCreationMs: number;
  aheadMs: number;
  hasRun?: true;
  /** The time in its row, and how much has passed since that was written. */
  due?: { readonly atMs: number; passedMs: number } | undefined;
}

/** A time to jump to. `later`: of a job that was snoozed, or enqueued for later, during the call. */
interface Stop extends JobVersion {
  readonly kind: "wait" | "job" | "later";
  readonly inMs: number;
}

/** The jobs that each database has open. A function that goes on in a later call must not go back in time. */
const openJobs = new WeakMap<object, Map<number, JobTime>>();

/** So many jumps go to one job each. Each takes a round of the worker, so further ones go to many jobs at once. */
const EXACT_JUMPS = 20;
/** A job that waits in a step is due with its wait, but the two times are written by two statements. */
const SAME_TIME_MS = 1_000;
/** A job is woken for a microsecond after its last start. That never comes if a fake `Date` stops the clock of PGlite. */
const WOKEN_MS = 0.01;

const versionOf = ({ id, leaseVersion }: JobVersion): string => `${id} ${leaseVersion}`;

/**
 * Creates the time of a call that has not begun.
 *
 * @param passes Whether time may pass. Otherwise the clock only goes on from an earlier call.
 */
export function createDrainTime(db: PgDatabase, passes: boolean): DrainTime {
  // A wrong `db` is refused by the worker.
  const client: object = Object((db as { readonly $client?: unknown } | undefined)?.$client ?? db);
  /** The `runAt` that handlers have given after time had passed. Rows keep it, since tests look at them. */
  const givenTimes = new Set<number>();
  const clock: TestClock = createTestClock((atMs, of) => {
    const realMs = Math.max(0, atMs - clock.aheadMs);
    if (of === "wait") return realMs;
    const nowMs = clock.nowMs();
    // A job whose time has come only on this clock must be due all the same.
    if (atMs <= nowMs) return atMs > nowMs - clock.aheadMs ? realMs : atMs;
    givenTimes.add(atMs);
    return atMs;
  });
  const known = openJobs.get(client) ?? new Map<number, JobTime>();
  openJobs.set(client, known);
  /** The jobs that waited when the call began, and the retries. */
  const scheduled = new Set<string>();
  /** A job that was made due and cannot run, such as a blocked one, is passed over. */
  const madeDue = new Set<string>();
  const chooseStops = createStopChoice();

  const timeOf = (id: number, createdMs: number): JobTime => {
    const earlier = known.get(id);
    if (earlier?.createdMs === createdMs) return earlier;
    const time = { createdMs, atCreationMs: clock.aheadMs, aheadMs: clock.aheadMs };
    known.set(id, time);
    return time;
  };

  const look = async ({ executor, tables, served }: TimedDatabase) =>
    (await listDueTimes(tables)(executor, served)).map((job) => {
      const time = timeOf(job.id, job.createdMs);
      const passedMs = givenTimes.has(Math.round(job.dueAtMs)) ? clock.aheadMs : 0;
      const due = time.due?.atMs === job.dueAtMs ? time.due : { atMs: job.dueAtMs, passedMs };
      time.due = due;
      const isWoken = job.dueInMs > 0 && job.dueInMs < WOKEN_MS;
      return { ...job, isWoken, dueInMs: job.dueInMs - due.passedMs, time, due };
    });

  const stopsOf = (job: DueTime & { readonly isWoken: boolean }): readonly Stop[] => {
    const { id, leaseVersion, dueInMs, waitInMs } = job;
    if (madeDue.has(versionOf(job)) || dueInMs === Number.POSITIVE_INFINITY) return [];
    const stop = (kind: Stop["kind"], inMs: number): Stop => ({ id, leaseVersion, kind, inMs });
    if (job.isWoken) return [stop("wait", 0)];
    if (!passes) return [];
    const own = stop(scheduled.has(versionOf(job)) ? "job" : "later", dueInMs);
    // The delay of a child is a wait of its parent.
    if (waitInMs === null) return [job.isChild && leaseVersion === 0 ? stop("wait", dueInMs) : own];
    const wait = stop("wait", Math.max(waitInMs, dueInMs));
    return dueInMs < waitInMs - SAME_TIME_MS ? [own, wait] : [wait];
  };

  return {
    event(event) {
      if (event.type === "attempt.errored")
        scheduled.add(versionOf({ id: event.jobId, leaseVersion: event.leaseVersion }));
      // If a fake `Date` stops the clock of PGlite, a later job of the same id has the same time too.
      else if (event.type === "job.claimed" && event.leaseVersion === 1) {
        if (known.get(event.jobId)?.hasRun) known.delete(event.jobId);
      } else if (
        ["job.done", "job.failed", "job.cancelled"].includes(event.type) &&
        "jobId" in event
      )
        known.delete(event.jobId);
    },
    showTo: (handlers) =>
      clock.showTo(handlers, ({ id, createdAt }) => {
        const time = timeOf(id, createdAt.getTime());
        clock.pass(time.aheadMs - clock.aheadMs);
        time.aheadMs = clock.aheadMs;
        time.hasRun = true;
        time.due = undefined;
        // The row keeps its time: the keys of steps and the messages that count go by it.
        createdAt.setTime(time.createdMs + time.atCreationMs);
      }),
    async begin(database) {
      if (!passes) return;
      const jobs = await look(database);
      for (const job of jobs) scheduled.add(versionOf(job));
      // They run once, so that the report names those that still wait.
      const withoutTime = jobs.filter(({ dueInMs }) => dueInMs === Number.POSITIVE_INFINITY);
      await makeDue(database.tables)(database.executor, withoutTime);
    },
    async jump(database, workload) {
      const { executor, tables } = database;
      const jobs = await workload.whileIdle(() => look(database));
      // A short delay has ended by itself. Its job runs, so the look has missed it.
      if (jobs === undefined) return true;
      const stops = chooseStops(jobs.flatMap(stopsOf).sort((a, b) => a.inMs - b.inMs));
      const last = stops.at(-1);
      if (last === undefined) return false;
      const ms = Math.max(0, Math.ceil(last.inMs));
      clock.pass(ms);
      for (const { time, due } of jobs) {
        time.aheadMs += ms;
        due.passedMs += ms;
      }
      const begun = jobs.filter(({ leaseVersion }) => leaseVersion > 0).map(({ id }) => id);
      if (await stepsInUse(tables)(executor)) await passTime(tables)(executor, begun, ms);
      for (const stop of stops) madeDue.add(versionOf(stop));
      await makeDue(tables)(executor, stops);
      return true;
    },
  };
}

/**
 * Creates the function that chooses the stops of each jump from all stops, which come in their order.
 *
 * A `later` job counts only before the end of a wait, whose branch it may decide. It may put itself off for ever, so
 * after the exact jumps it gets one turn before each such end.
 */
function createStopChoice(): (stops: readonly Stop[]) => readonly Stop[] {
  let exactJumps = 0;
  let hasLaterTurn = true;
  return (stops) => {
    const wait = stops.find(({ kind }) => kind === "wait");
    const countsLater = wait !== undefined && hasLaterTurn;
    const counted = stops.filter(({ kind }) => kind !== "later" || countsLater);
    const upTo = (ms: number) => counted.filter(({ inMs }) => inMs <= Math.max(0, ms));
    const [first] = counted;
    if (first === undefined) return [];
    if (first === wait) {
      hasLaterTurn = true;
      return upTo(wait.inMs);
    }
    if (exactJumps < EXACT_JUMPS) {
      exactJumps += 1;
      return upTo(first.inMs);
    }
    const together = wait === undefined ? counted : counted.slice(0, counted.indexOf(wait));
    if (together.some(({ kind }) => kind === "later")) hasLaterTurn = false;
    return together;
  };
}
