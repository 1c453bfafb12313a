/** What the health route, `doctor`, `status` and the overview report, as data (ADR 0073). */

import type { PausedJobs, PausedQueue } from "../../feature-admin/pauses.js";
import type { HeldUpKey } from "../../features/ordering/admin.js";
import type { JobState } from "../../row/types.js";
import type { Count } from "../counts/count.js";
import type { JobPhase } from "../jobs/state-filters.js";
import type { WaitCause } from "./wait-cause.js";

/** What an incident is about. One without a queue or a job name concerns them all. */
export interface Subject {
  readonly queue?: string | undefined;
  readonly name?: string | undefined;
  readonly schedule?: string | undefined;
}

type OfQueue = { readonly queue: string };
type OfName = OfQueue & { readonly name: string };
/** The job that stands for the incident. */
type OfJob = OfName & { readonly id: number };
type Waits<R> = Omit<Extract<WaitCause, { reason: R }>, "reason">;

/** Each cause with its evidence. Those up to `key_held` are named as in `JobReasonCode`. */
export interface Causes {
  /** `hasHandler`: a live worker has the handler, but serves other queues. */
  readonly unserved: { readonly hasHandler: boolean };
  /** It has either a queue or a job name. */
  readonly paused: Waits<"paused">;
  readonly held: OfQueue & Waits<"held">;
  readonly limited: OfQueue & { readonly limit: Extract<WaitCause, { reason: "limited" }> };
  readonly due: OfQueue;
  readonly lost: OfName & { readonly since: Date };
  readonly unreadable: OfName;
  readonly blocked: OfJob & { readonly key: HeldUpKey };
  readonly key_held: OfJob & { readonly key?: HeldUpKey };
  /** A job has waited too long, and the cheap reading cannot tell why. */
  readonly late: OfJob & {
    readonly waitedMs: number;
    readonly isLimited: boolean;
    /** Roughly since a job of its name finished. Undefined unless one is known to have lately. */
    readonly sinceDoneMs: number | undefined;
  };
  /** It has waited too long behind a job that keeps running. */
  readonly hung: OfJob & Readonly<{ waitedMs: number; runningMs: number }>;
  /** It has waited too long because drains keep running out of time for it. */
  readonly cut_off: OfJob & { readonly waitedMs: number };
  /** A job has outlasted `finishWithinByQueue`. */
  readonly unfinished: OfJob & {
    readonly ageMs: number;
    readonly state: "running" | "paused" | "name_paused" | "snoozed" | "queued";
    readonly pausedAt: Date | undefined;
  };
  /** Every recent attempt of a job name has failed. `since` is after its last success. */
  readonly failing: OfName &
    Readonly<{ attempts: number; since: Date; error?: string | undefined }>;
  readonly crashing: OfJob & { readonly isFailing: boolean };
  readonly schedule_failed: OfJob & { readonly schedule: string };
  /**
   * - `passed_over`: other schedules have run since.
   * - `abandoned`: workers have left it for days.
   * - `owed`: its stored due time is not overdue, but its pattern is.
   */
  readonly schedule_overdue: Readonly<{
    schedule: string;
    overdueMs: number;
    state: "stopped" | "passed_over" | "abandoned" | "owed";
  }>;
  readonly user_schedule: Readonly<{ name: string; overdueMs: number; hasError: boolean }>;
  /** Grants or row-level security keep the reading from these tables, or from some of their rows. */
  readonly hidden: { readonly tables: readonly string[] };
}

export type Cause = keyof Causes;

/** Jobs that an incident counts. Both the dashboard and `jobs` accept the filter. */
export interface JobSet {
  readonly filter: Pick<Subject, "queue" | "name"> & {
    readonly status: JobState;
    readonly phase?: JobPhase;
    readonly retrying?: true;
    readonly limitKey?: string;
    readonly behind?: number;
    readonly since?: string;
  };
  readonly count: Count;
  /** When the oldest of them became due. */
  readonly oldestDueAt?: Date | null;
}

/** What the operator can do, as a command. The dashboard has a button or a link for it. */
export interface Action {
  readonly command:
    | ("requeue" | "skip" | "run-now" | "delete" | "job" | "jobs")
    | ("resume-queue" | "resume-jobs" | "clear-throttle" | "set-limit")
    | ("pause-schedule" | "remove-schedule" | "schedules" | "user-schedules");
  /** The id of a job, or the name of a queue, job or schedule. */
  readonly target?: string | number;
  readonly options?: Readonly<Record<string, string | true | undefined>>;
}

type Evidence<C extends Cause> = { [K in C]: { readonly cause: K } & Subject & Causes[K] }[C];

export type Incident<C extends Cause = Cause> = Evidence<C> & {
  /** Whether `listProblems` reports it. Otherwise it is only a note. */
  readonly isAlarm: boolean;
  readonly jobs: readonly JobSet[];
  readonly actions: readonly Action[];
};

/** A table with an entry for every cause, which receives the incidents of that cause. */
export type ByCause<T> = { readonly [C in Cause]: (incident: Incident<C>, now: Date) => T };

export const applyByCause = <C extends Cause, T>(
  table: ByCause<T>,
  incident: Incident<C>,
  now: Date,
): T => (table[incident.cause as C] as ByCause<T>[C])(incident, now);

export const toAlarm = <E extends Evidence<Cause>>(
  evidence: E,
  ...actions: Action[]
): E & Subject & Omit<Incident, keyof Evidence<Cause>> => ({
  ...evidence,
  isAlarm: true,
  jobs: [],
  actions,
});

export const toNote = (
  evidence: Evidence<Cause>,
  jobs: readonly JobSet[],
  ...actions: Action[]
): Incident => ({ ...evidence, isAlarm: false, jobs, actions });

export const toResume = (pause: PausedQueue | PausedJobs): Action =>
  "name" in pause
    ? { command: "resume-jobs", target: pause.name }
    : { command: "resume-queue", target: pause.queue };

export const toPauseNote = (pause: PausedQueue | PausedJobs, jobs: readonly JobSet[]): Incident =>
  toNote({ cause: "paused", ...pause, since: pause.pausedAt }, jobs, toResume(pause));

/** The order of every view. Without any worker, no other remedy helps, so that comes first. */
export const compareUrgency = (a: Incident, b: Incident): number =>
  Number(isOutage(b)) - Number(isOutage(a)) || Number(b.isAlarm) - Number(a.isAlarm);

const isOutage = ({ cause, queue }: Incident): boolean =>
  cause === "unserved" && queue === undefined;

/** When an incident is an alarm. */
export interface ProblemRules {
  readonly lateMs: number;
  readonly lateMsByQueue: ReadonlyMap<string, number>;
  readonly finishMsByQueue: ReadonlyMap<string, number>;
  readonly pausedMs: number;
  /** The queues that have a limit in the caller's queue object. */
  readonly limitedQueues: ReadonlySet<string>;
}

/** How many jobs the cheap reading takes of each queue and priority, and how many failed ones. */
export const SAMPLE_SIZE = 100;

/** Work that is overdue by this much gets a note, whatever the rules for alarms are. */
export const NOTE_AFTER_MS = 600_000;

export const earliestDueAt = (counts: readonly Pick<JobSet, "oldestDueAt">[]): Date | null =>
  counts.reduce<Date | null>(
    (first, { oldestDueAt: at }) => (at && (first === null || at < first) ? at : first),
    null,
  );
