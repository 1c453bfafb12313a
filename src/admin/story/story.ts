/**
 * The one list of what a job has run, in the order in which it ran. The timeline, the `job` command
 * and the confirmation of a requeue all come from it (ADR 0060).
 */
import type { StoredStep } from "../../features/steps/admin.js";
import { MAX_UNFINISHED_STEPS, type ReportedSteps } from "../../row/progress.js";
import type { StoredJobDetails } from "../../row/read.js";
import type { StoredError } from "../../row/types.js";

/** A call of a step's function that left no row. Times are in epoch milliseconds. */
export interface UnstoredTry {
  readonly from: number;
  readonly to: number;
  /** Missing if it was interrupted, or is still running. */
  readonly error?: string | undefined;
}

/** A step with all of its tries, an attempt whose error came from no current step, or a requeue. */
export interface StoryEntry {
  readonly kind: StoredStep["kind"] | "attempt" | "requeue";
  readonly name: string;
  readonly steps: StoredStep[];
  /** The errors with which it ended an attempt. For a requeue, the one that had failed the job. */
  readonly errors: StoredError[];
  /** Its other tries, oldest first. */
  readonly tries: UnstoredTry[];
}

export interface Story {
  readonly entries: readonly StoryEntry[];
  /** Whether a run was cut short without a full record, so that it may have been in another step. */
  readonly mayLackStep: boolean;
}

/** What the tables know of a job's runs, beyond `getJob` and `listSteps`. */
export interface Traces {
  /** When the job's steps last got new keys. */
  readonly restartedAtMs?: number;
  /** The steps that a worker last named in `progress`, in any run. */
  readonly reported?: ReportedSteps["named"];
  readonly reportedAtMs?: number;
  /** The `at` of each error that failed the job. */
  readonly failedAt?: readonly string[];
}

export const isStepEntry = ({ kind }: StoryEntry): boolean =>
  kind !== "attempt" && kind !== "requeue";

export const listStepNames = ({ entries }: Story): readonly string[] =>
  entries.filter(isStepEntry).map(({ name }) => name);

/** Whether the step's latest try has no row, so that any requeue calls it again. */
export const isUnstored = ({ kind, steps, tries }: StoryEntry): boolean =>
  kind === "step" && steps.every((step) => getEndMs(step) <= (tries.at(-1)?.from ?? 0));

const getEndMs = ({ startedAt, endedAt }: StoredStep): number => Number(endedAt ?? startedAt);

/** The times are NaN if the row was edited by hand. */
export const toTry = (
  at: string,
  [began, ended]: readonly [number, number] = [0, 0],
): UnstoredTry => ({
  from: Date.parse(at) - began,
  to: Date.parse(at) - ended,
});

/**
 * Whether the job was cancelled while a worker ran it. A queued job is cancelled instantly, so a
 * `finishedAt` later than `cancelRequestedAt` means that the job was running.
 */
export const wasCancelledWhileRunning = (job: StoredJobDetails): boolean =>
  job.status === "cancelled" &&
  Number(job.cancelRequestedAt ?? job.finishedAt) < Number(job.finishedAt);

export function buildStory(
  job: StoredJobDetails,
  steps: readonly StoredStep[],
  traces: Traces,
): Story {
  const { restartedAtMs = 0 } = traces;
  // A step that has not run since the restart belongs to an earlier round, and may have succeeded.
  const stepEntries = groupByStep(job, steps, traces).filter(
    (entry) => entry.steps.length > 0 || getLatestStartMs(entry) > restartedAtMs,
  );
  const told = new Set(stepEntries.flatMap(({ errors }) => errors));
  const entries = [
    ...stepEntries,
    ...job.errors.flatMap((error) => toAttemptEntries(job, error, traces, told.has(error))),
  ].toSorted((a, b) => getPlaceMs(a, restartedAtMs) - getPlaceMs(b, restartedAtMs));
  // A later run that began a step has come as far, so it has also begun the interrupted one.
  const begunMs = stepEntries.filter(({ kind }) => kind === "step").map(getLatestStartMs);
  return { entries, mayLackStep: getLastGapMs(job, traces) > Math.max(restartedAtMs, ...begunMs) };
}

function groupByStep(
  job: StoredJobDetails,
  steps: readonly StoredStep[],
  traces: Traces,
): readonly StoryEntry[] {
  const all = new Map<string, StoryEntry>();
  const getEntry = (name: string, kind: StoredStep["kind"] = "step"): StoryEntry => {
    const entry = all.get(`${kind} ${name}`) ?? { kind, name, steps: [], errors: [], tries: [] };
    all.set(`${kind} ${name}`, entry);
    return entry;
  };
  // A sleep that has an error is the backoff between two attempts of a step, and belongs to it.
  for (const step of steps) getEntry(step.name, step.error ? "step" : step.kind).steps.push(step);
  for (const each of job.errors) {
    if (each.step !== undefined) getEntry(each.step).errors.push(each);
    for (const { name, ranMs, error } of each.unfinishedSteps ?? [])
      getEntry(name).tries.push({ ...toTry(each.at, ranMs), error });
  }
  for (const { name, ...reported } of listReportedTries(traces))
    if (isNews(getEntry(name), reported)) getEntry(name).tries.push(reported);
  return [...all.values()];
}

/** A restart discards the rows that would show which of the earlier ones have finished. */
const listReportedTries = ({
  reported = [],
  reportedAtMs: to = 0,
  restartedAtMs = 0,
}: Traces): readonly (UnstoredTry & { readonly name: string })[] =>
  reported
    .map(({ name, forMs }) => ({ name, from: to - forMs, to }))
    .filter(({ from }) => from > restartedAtMs);

/** The list in `progress` is not rewritten when one of its steps ends. */
const isNews = (entry: StoryEntry, { from }: UnstoredTry): boolean =>
  [...entry.steps.map(getEndMs), ...listTries(entry).map(({ to }) => to)].every(
    (endMs) => endMs <= from,
  );

const listTries = ({ errors, tries }: StoryEntry): readonly UnstoredTry[] => [
  ...errors.map(({ at, stepRanMs }) => toTry(at, stepRanMs)),
  ...tries,
];

const getLatestStartMs = (entry: StoryEntry): number =>
  Math.max(
    Number(entry.steps.at(-1)?.startedAt ?? 0),
    ...listTries(entry).map(({ from }) => from || 0),
  );

/**
 * An attempt is placed by its end, below the steps that it ran. Tries from before a restart do not
 * place a step, because they outlast the steps that came before them.
 */
function getPlaceMs(entry: StoryEntry, restartedAtMs: number): number {
  if (!isStepEntry(entry)) return Date.parse(entry.errors[0]?.at ?? "") || 0;
  const starts = listTries(entry).map(({ from }) => from);
  return Number(
    entry.steps[0]?.startedAt ?? Math.min(...starts.filter((ms) => ms > restartedAtMs)),
  );
}

function toAttemptEntries(
  job: StoredJobDetails,
  error: StoredError,
  { failedAt = [] }: Traces,
  hasStepEntry: boolean,
): readonly StoryEntry[] {
  const { attempt, at, code, step } = error;
  const hasFailedJob =
    failedAt.includes(at) || (code === "LEASE_EXPIRED" && attempt >= job.maxAttempts);
  // A requeue clears `startedAt`.
  const hasGoneOn =
    error !== job.errors.at(-1) ||
    (job.status !== "failed" && Number(job.startedAt ?? Infinity) > Date.parse(at));
  const name = [`Attempt ${attempt}`, step].filter(Boolean).join(", in ");
  const shared = { steps: [], errors: [error], tries: [] };
  return [
    ...(hasStepEntry ? [] : [{ kind: "attempt", name, ...shared } as const]),
    ...(hasFailedJob && hasGoneOn
      ? [{ kind: "requeue", name: "Requeued", ...shared } as const]
      : []),
  ];
}

/** The codes of the errors that end an attempt wherever its handler is. */
export const INTERRUPTION_CODES: RegExp =
  /^(ATTEMPT_TIMED_OUT|FINISH_|LEASE_|WORKER_STOPPING|JOB_CANCELLED)/;

/** A job that is cancelled after its lease has expired keeps the name of its worker. */
const wasCancelledInRun = (job: StoredJobDetails): boolean =>
  wasCancelledWhileRunning(job) || (job.status === "cancelled" && job.lockedBy !== null);

/**
 * When a run last ended without naming all the steps that it was in, or 0. A lost worker has named
 * only its slow steps, and so has a worker of 0.14.0.
 */
function getLastGapMs(job: StoredJobDetails, { reportedAtMs = 0, reported = [] }: Traces): number {
  const gaps = job.errors.filter(({ code, unfinishedSteps: named }) =>
    named ? named.length >= MAX_UNFINISHED_STEPS : INTERRUPTION_CODES.test(code ?? ""),
  );
  const isNamed =
    reportedAtMs >= Number(job.finishedAt) - 1 && reported.length < MAX_UNFINISHED_STEPS;
  return wasCancelledInRun(job) && !isNamed
    ? Number(job.finishedAt)
    : Date.parse(gaps.at(-1)?.at ?? "") || 0;
}
