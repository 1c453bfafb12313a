/** Gives each entry of a job's story its state and its bars, for the dashboard and the CLI. */
import type { StoredError, StoredJobDetails, StoredStep } from "../../admin/index.js";
import {
  isStepEntry,
  isUnstored,
  type Story,
  type StoryEntry,
  toTry,
  wasCancelledWhileRunning,
} from "../../admin/story/story.js";
import { errorTitle } from "../../errors.js";
import { formatStepError, formatStepState } from "../../features/steps/admin.js";

/** A time interval, in epoch milliseconds. */
export interface TimeSpan {
  readonly from: number;
  readonly to: number;
  /** True if user code was running. The axis draws such intervals to scale, however long. */
  readonly isBusy: boolean;
}

/** A job stores only its 10 most recent errors. */
export const MAX_STORED_ERRORS = 10;

/**
 * Selects the colour and icon of a row or bar. `caught`: an error that did not necessarily fail the
 * job. `over`: finished without a result.
 */
export type StatusStyle = "done" | "failed" | "caught" | "running" | "waiting" | "over";

export interface Bar extends TimeSpan {
  readonly tone: StatusStyle;
}

export interface TimelineRow extends StoryEntry {
  /** The element id. It is stable across page refreshes. */
  readonly id: string;
  readonly tone: StatusStyle;
  /** A short status label. */
  readonly state: string;
  /** The time intervals drawn in this row. A bar has zero length if its start or end is unknown. */
  readonly bars: readonly Bar[];
}

type RowStatus = Pick<TimelineRow, "tone" | "state">;

/** The job being drawn. `endMs` is when it finished, or the current time if it has not. */
interface TimelineContext {
  readonly job: StoredJobDetails;
  readonly endMs: number;
  /**
   * When the job's last step started. If another step failed earlier, the handler must have caught
   * that error, since it continued.
   */
  readonly lastStepStartMs: number;
}

/** Creates a timeline bar. `to` may precede `from` due to clock skew, so it is clamped. */
export const createBar = (tone: StatusStyle, from: number, to: number, isBusy: boolean): Bar => ({
  tone,
  from,
  to: Math.max(from, to),
  isBusy,
});

export const barsStartMs = (bars: readonly Bar[]): number =>
  Math.min(...bars.map(({ from }) => from));
export const barsEndMs = (bars: readonly Bar[]): number => Math.max(...bars.map(({ to }) => to));

const STOPPED_ROW_STATUS = { tone: "over", state: "stopped" } as const;

/**
 * Returns the status of the job's latest attempt. Returns undefined if the job's row does not show
 * when that attempt ended, as after a snooze.
 */
function latestAttemptState(job: StoredJobDetails): RowStatus | undefined {
  const { status } = job;
  if (status === "running" || status === "done") return { tone: status, state: status };
  return wasCancelledWhileRunning(job) ? STOPPED_ROW_STATUS : undefined;
}

/**
 * Returns the interval of the latest attempt, if known. A handler also runs between its steps, so
 * none of this interval counts as idle.
 */
export function latestAttemptSpan(job: StoredJobDetails, now: Date): readonly TimeSpan[] {
  if (job.startedAt === null || latestAttemptState(job) === undefined) return [];
  return [createBar("running", Number(job.startedAt), Number(job.finishedAt ?? now), true)];
}

export function buildTimelineRows(
  job: StoredJobDetails,
  { entries, mayLackStep }: Story,
  now: Date,
): readonly TimelineRow[] {
  const begun = [...entries.flatMap(({ steps }) => steps), ...(job.runningSteps ?? [])];
  const lastStepStartMs =
    job.status === "done" ? Infinity : Math.max(...begun.map(({ startedAt }) => Number(startedAt)));
  const run = { job, endMs: Number(job.finishedAt ?? now), lastStepStartMs };
  const rows = entries.flatMap((entry) =>
    isStepEntry(entry)
      ? buildStepRow(run, entry)
      : entry.errors.map((error) => buildAttemptRow(run, entry, error)),
  );
  // If no step shows where a cancelled job stopped, a row for its attempt does.
  const isStopUnrecorded =
    (wasCancelledWhileRunning(job) || (job.status === "cancelled" && mayLackStep)) &&
    rows.every(({ state }) => state !== STOPPED_ROW_STATUS.state);
  return isStopUnrecorded || !entries.some(isStepEntry)
    ? [...rows, ...latestAttemptRow(run)]
    : rows;
}

function buildStepRow(run: TimelineContext, entry: StoryEntry): TimelineRow {
  const { kind, name, steps, errors, tries } = entry;
  const isCurrent =
    isUnstored(entry) &&
    run.job.runningSteps?.some((step) => step.name === name) &&
    endsInterrupted(entry);
  const status = isCurrent
    ? (latestAttemptState(run.job) ?? STOPPED_ROW_STATUS)
    : getStepStatus(run, entry);
  const bars = [
    // Without `stepRanMs`, the step did not run: the handler rethrew its stored error.
    ...errors
      .flatMap(({ at, stepRanMs }) => (stepRanMs ? toTry(at, stepRanMs) : []))
      .map(({ from, to }) => createBar("failed", from, to, true)),
    ...steps.map((step) => toStepBar(run, step)),
    ...tries.map((each) =>
      isCurrent && each === tries.at(-1)
        ? createBar(status.tone, each.from, run.endMs, true)
        : createBar(each.error === undefined ? "over" : "failed", each.from, each.to, true),
    ),
  ].filter(({ from }) => !Number.isNaN(from));
  return { ...entry, ...status, id: toElementId(`${kind} ${name}`), bars };
}

/** Whether the latest of the step's unstored tries has not thrown. */
function endsInterrupted({ errors, tries }: StoryEntry): boolean {
  const last = tries.at(-1);
  return last !== undefined && !last.error && errors.every(({ at }) => Date.parse(at) <= last.to);
}

function getStepStatus(run: TimelineContext, entry: StoryEntry): RowStatus {
  if (isUnstored(entry) && endsInterrupted(entry)) return { tone: "over", state: "interrupted" };
  const last = entry.steps.at(-1);
  const causedFailure =
    (last === undefined || last.hasFailed) &&
    entry.errors.some((error) => causedFailureOrRetry(run.job, error));
  if (last === undefined) return statusOfErroredRow(run.job, causedFailure);
  if (last.endedAt === null && run.job.finishedAt !== null)
    return { tone: "over", state: "unfinished" };
  return { tone: causedFailure ? "failed" : getStepStyle(run, last), state: stepStateLabel(last) };
}

/** The first lines of a step's errors, other than those that ended an attempt. */
export const listCaughtErrors = ({ steps, tries }: StoryEntry): readonly string[] => [
  ...steps.flatMap(({ error }) => (error ? formatStepError(error) : [])),
  ...tries.flatMap(({ error }) => error ?? []),
];

/** True if the error failed the job or caused its pending retry. */
const causedFailureOrRetry = (job: StoredJobDetails, error: StoredError): boolean =>
  error === job.errors.at(-1) && (job.status === "failed" || job.waitsFor === "retry");

const statusOfErroredRow = (job: StoredJobDetails, causedFailure: boolean): RowStatus => ({
  tone: causedFailure ? "failed" : "caught",
  state: causedFailure && job.status === "failed" ? "failed" : "errored",
});

function getStepStyle({ lastStepStartMs }: TimelineContext, step: StoredStep): StatusStyle {
  const { kind, endedAt, hasFailed, hasLost, isUnreached, attempts } = step;
  if (endedAt === null) return "waiting";
  if ((hasLost ?? isUnreached) === true) return "over";
  if (!hasFailed) return "done";
  const isFinal = kind === "jobs" || attempts !== undefined;
  return isFinal && Number(endedAt) >= lastStepStartMs ? "failed" : "caught";
}

function stepStateLabel(step: StoredStep): string {
  const text = formatStepState(step);
  if (text === "done" && step.kind === "sleep") return "slept";
  return text === "done" && step.kind === "message" ? "message received" : text;
}

function toStepBar({ endMs }: TimelineContext, step: StoredStep): Bar {
  const [from, to] = [Number(step.startedAt), Number(step.endedAt ?? endMs)];
  if (step.kind !== "step") return createBar("waiting", from, to, false);
  return createBar(step.hasFailed ? "failed" : "done", from, to, true);
}

function buildAttemptRow(
  { job }: TimelineContext,
  entry: StoryEntry,
  error: StoredError,
): TimelineRow {
  // A requeue stores no time, so it has no bar.
  if (entry.kind === "requeue")
    return {
      ...entry,
      id: toElementId(error.at),
      tone: "waiting",
      state: "",
      bars: [],
      errors: [],
    };
  const isLost = errorTitle(error) === "LEASE_EXPIRED";
  const began =
    error.startedAt ?? (isFromLatestAttempt(job, error) ? job.startedAt?.toISOString() : undefined);
  const [from, to] = [Date.parse(began ?? ""), Date.parse(error.at)];
  return {
    ...entry,
    id: toElementId(`attempt ${began ?? error.at + error.attempt}`),
    // If the attempt's lease expired, its real run time is unknown. Its bar is then marked as idle,
    // so that the axis may compress it.
    bars: Number.isNaN(to) ? [] : [createBar("failed", from || to, to, !isLost)],
    ...statusOfErroredRow(job, causedFailureOrRetry(job, error)),
    ...(isLost && { state: "lost" }),
  };
}

/**
 * Whether the job's latest attempt threw this error. Errors stored by version 0.1.0 lack the
 * attempt's `startedAt`, so the time of the error is compared instead.
 */
const isFromLatestAttempt = (job: StoredJobDetails, error: StoredError): boolean =>
  error === job.errors.at(-1) &&
  job.startedAt !== null &&
  (error.startedAt === undefined
    ? Date.parse(error.at) > Number(job.startedAt)
    : Date.parse(error.startedAt) === Number(job.startedAt));

/**
 * Builds a timeline row for the job's latest attempt. Returns none if the attempt failed, since
 * each error already has a row. Also returns none if the handler never ran in that attempt.
 */
function latestAttemptRow({ job, endMs }: TimelineContext): readonly TimelineRow[] {
  const { startedAt, finishedAt, status, attempts, errors } = job;
  if (startedAt === null || errors.some((error) => isFromLatestAttempt(job, error))) return [];
  if (status !== "done" && Number(startedAt) === Number(finishedAt)) return [];
  const knownState = latestAttemptState(job);
  const { tone, state } = knownState ?? { tone: "over", state: "started" };
  const id = toElementId(`attempt ${startedAt.toISOString()}`);
  const name = knownState ? `Attempt ${Math.max(attempts, 1)}` : "Latest attempt";
  const bars = [createBar(tone, Number(startedAt), knownState ? endMs : 0, true)];
  return [{ id, kind: "attempt", name, tone, state, bars, steps: [], errors: [], tries: [] }];
}

/** Derives a short, URL-safe element id using the FNV-1a hash. */
function toElementId(text: string): string {
  let hash = 0x81_1c_9d_c5;
  for (let index = 0; index < text.length; index += 1)
    hash = Math.imul(hash ^ text.charCodeAt(index), 0x1_00_01_93);
  return `row-${(hash >>> 0).toString(36)}`;
}
