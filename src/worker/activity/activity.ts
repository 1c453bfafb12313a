import { isAnswered } from "../../drizzle/sql-errors.js";
import { mayHaveBeenSent } from "../../postgres/connection.js";
import type { MinuteActivity } from "../../queries/activity/add-activity.js";
import type { ClaimAnswer, ClaimedJob } from "../../queries/claim/claimed-row.js";
import { bucketOf } from "../../tables/time-buckets.js";
import { monotonicMs } from "../../time/clock.js";
import { createServerClock } from "../../time/server-clock.js";
import type { Outcome } from "../attempt/outcome.js";
import type { Duties } from "../duties.js";
import type { HeldJob } from "../hold/held-job.js";
import { createTallies, type Tallies, type Tally } from "./tallies.js";

/** Counts how attempts end. */
export interface ActivityCounter {
  /** The outcome of an attempt is written. */
  ended(held: HeldJob, outcome: Outcome): void;
}

/**
 * Counts what a worker runs, and writes it to the activity table when a minute is over
 * (ADR 0032). While nothing runs, it sends nothing.
 */
export interface Activity extends ActivityCounter {
  /**
   * Takes the answer to a claim that was sent at `sentAtMs`. It tells the server's time, and which
   * attempts have lost their worker.
   */
  claimed(answer: ClaimAnswer, sentAtMs: number): void;
}

export interface ActivityOptions {
  readonly duties: Pick<Duties, "add">;
  /** Whether there is a table that this worker may write to. */
  readonly isThere: () => Promise<boolean>;
  /** Adds to the rows of a minute that begins at `minuteMs` on the server's clock. */
  readonly add: (minuteMs: number, ended: readonly MinuteActivity[]) => Promise<void>;
  /** Sums up what is over, and deletes what is old. */
  readonly sumUp: () => Promise<void>;
  readonly onError: (error: unknown, retryInMs: number) => void;
}

/** What is written in one statement. */
interface Batch {
  readonly minuteMs: number;
  readonly ended: readonly MinuteActivity[];
}

const MINUTE_MS = 60_000;
/** Workers write within so many milliseconds after the end of a minute, and not all at once. */
const SPREAD_MS = 4_000;
/** Each worker sums up after one of so many minutes. */
const MINUTES_PER_SUM = 5;
/** So many queues and job names go in one statement, which locks their rows for some milliseconds. */
const BATCH = 1_000;
/** So many batches are kept while the server does not take them. */
const MOST_KEPT = 20;

/** What an outcome counts as. Any other kind leaves the job as it was, or is an operator's doing. */
const COUNTS_AS: Readonly<Partial<Record<Outcome["kind"], "done" | "failed" | "retried">>> = {
  done: "done",
  committed: "done",
  fail: "failed",
  retry: "retried",
};

/** Creates it for one worker. */
export function createActivity(options: ActivityOptions): Activity {
  const clock = createServerClock();
  /** Undefined until the first minute is to be written. */
  let isThere: boolean | undefined;
  let minute: { readonly beginsMs: number; readonly tallies: Tallies } | undefined;
  let unwritten: Batch[] = [];
  let underWay = Promise.resolve();
  /** When to write next. */
  let writeAtMs = Number.POSITIVE_INFINITY;
  /** Workers take turns. Those that run only for a moment have theirs now and then, too. */
  const turn = Math.floor(Math.random() * MINUTES_PER_SUM);

  const send = async (batch: Batch): Promise<void> => {
    try {
      isThere ??= await options.isThere();
      if (isThere) await options.add(batch.minuteMs, batch.ended);
    } catch (error) {
      options.onError(error, MINUTE_MS);
      // If its answer was lost, it may be written, and must not be added twice.
      const isUnwritten = isThere === undefined || isAnswered(error) || !mayHaveBeenSent(error);
      if (isUnwritten) unwritten.push(batch);
    }
  };

  const write = async (): Promise<void> => {
    const batches = [...unwritten.slice(-MOST_KEPT), ...batchesOf(minute)];
    unwritten = [];
    minute = undefined;
    for (const batch of batches) await send(batch);
    const isTurn = batches.some(
      ({ minuteMs }) => (minuteMs / MINUTE_MS) % MINUTES_PER_SUM === turn,
    );
    if (isThere && isTurn)
      await options.sumUp().catch((error: unknown) => options.onError(error, MINUTE_MS));
    if (unwritten.length > 0) writeIn(MINUTE_MS);
  };

  const writeNow = (): Promise<void> => {
    writeAtMs = Number.POSITIVE_INFINITY;
    underWay = underWay.then(write);
    return underWay;
  };

  const writeIn = (delayMs: number): void => {
    if (writeAtMs === Number.POSITIVE_INFINITY) writeAtMs = monotonicMs() + delayMs;
  };

  const ring = options.duties.add({
    name: "write activity",
    async run() {
      if (monotonicMs() >= writeAtMs) await writeNow();
      return writeAtMs - monotonicMs();
    },
    hasWork: () => false,
    flush: writeNow,
  });

  const tallyOf = (job: ClaimedJob): Tally => {
    if (minute === undefined) {
      const nowMs = clock.at(monotonicMs());
      const beginsMs = Math.floor(nowMs / MINUTE_MS) * MINUTE_MS;
      minute = { beginsMs, tallies: createTallies() };
      writeIn(beginsMs + MINUTE_MS - nowMs + Math.random() * SPREAD_MS);
      ring();
    }
    return minute.tallies.of(job);
  };

  return {
    claimed({ nowUs, tookMs, jobs, ended }, sentAtMs) {
      // A claim by id does not tell the time.
      if (nowUs > 0) clock.set(nowUs / 1_000, tookMs, sentAtMs);
      if (isThere === false) return;
      for (const job of jobs) if (job.isRecovered) tallyOf(job).retried += 1;
      // One with a follow-up is still to be settled, and counts then.
      for (const job of ended) if (job.outcome === "failed") tallyOf(job).failed += 1;
    },
    ended({ job, startedAtMs, tookMs }, { kind }) {
      const end = COUNTS_AS[kind];
      if (end === undefined || isThere === false) return;
      const tally = tallyOf(job);
      tally[end] += 1;
      // Its handler was not called, since the job's key was processed before.
      if (startedAtMs === 0) return;
      countIn(tally.took, tookMs ?? monotonicMs() - startedAtMs);
      // A job that was recovered had begun before.
      if (!job.isRecovered) countIn(tally.waited, clock.at(startedAtMs) - dueMs(job));
    },
  };
}

function countIn(counts: number[], ms: number): void {
  const bucket = bucketOf(ms);
  counts[bucket] = (counts[bucket] ?? 0) + 1;
}

/** Since when a job could start. One that is enqueued for a time in the past begins to wait then. */
const dueMs = ({ place, createdMs }: ClaimedJob): number => Math.max(createdMs, place.atUs / 1_000);

function batchesOf(
  minute: { readonly beginsMs: number; readonly tallies: Tallies } | undefined,
): readonly Batch[] {
  if (minute === undefined) return [];
  const all = minute.tallies.all();
  return Array.from({ length: Math.ceil(all.length / BATCH) }, (_, nth) => ({
    minuteMs: minute.beginsMs,
    ended: all.slice(nth * BATCH, (nth + 1) * BATCH),
  }));
}
