/**
 * Builds the rows of a job's timeline. Each step has one row, which includes its retries. An
 * attempt has its own row if it failed outside any step, or if the job has no steps.
 */
import type { StoredError, StoredJobDetails, StoredStep } from "../../admin/index.js";
import { errorTitle } from "../../errors.js";
import { formatStepState } from "../../features/steps/admin.js";
import type { TimeSpan } from "./axis.js";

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

export interface TimelineRow {
  /** The element id. It is stable across page refreshes. */
  readonly id: string;
  readonly kind: StoredStep["kind"] | "attempt";
  readonly name: string;
  readonly tone: StatusStyle;
  /** A short status label. */
  readonly state: string;
  /** The time intervals drawn in this row. A bar has zero length if its start or end is unknown. */
  readonly bars: readonly Bar[];
  readonly steps: readonly StoredStep[];
  /** The errors of the step or attempt that this row shows. */
  readonly errors: readonly StoredError[];
}

type RowStatus = Pick<TimelineRow, "tone" | "state">;

/** All stored rows and errors of one step. */
interface StepRecords {
  readonly kind: StoredStep["kind"];
  readonly name: string;
  readonly steps: StoredStep[];
  readonly errors: StoredError[];
  runningSince?: number;
}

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

/**
 * Whether the job was cancelled while a worker ran it. A queued job is cancelled instantly, so a
 * `finishedAt` later than `cancelRequestedAt` means that the job was running.
 */
const wasCancelledWhileRunning = (job: StoredJobDetails): boolean =>
  job.status === "cancelled" &&
  Number(job.cancelRequestedAt ?? job.finishedAt) < Number(job.finishedAt);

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

/**
 * When a row's work began, as a requeue sees it: rerunning a step repeats only rows below it. The
 * errors of earlier attempts do not count, because they outlast the steps that a requeue discards.
 * A step that is not stored has yet to finish, whichever step the job is rerun from.
 */
function getRowStartMs({ kind, steps, bars }: TimelineRow): number {
  if (steps[0] !== undefined) return Number(steps[0].startedAt);
  // The only bar of an unstored step that has not failed is that of its current run.
  return barsStartMs(kind === "attempt" ? bars : bars.filter(({ tone }) => tone !== "failed"));
}

/** Builds the timeline rows, in the order in which the job's steps run. */
export function buildTimelineRows(
  job: StoredJobDetails,
  steps: readonly StoredStep[],
  now: Date,
): readonly TimelineRow[] {
  const starts = [...steps, ...(job.runningSteps ?? [])].map(({ startedAt }) => Number(startedAt));
  const lastStepStartMs = job.status === "done" ? Infinity : Math.max(...starts);
  const run = { job, endMs: Number(job.finishedAt ?? now), lastStepStartMs };
  const stepRows = groupByStep(job, steps).map((records) => buildStepRow(run, records));
  const errored = job.errors.filter(({ step }) => step === undefined);
  // A running step is stored only after one second. If the job was cancelled sooner, no step row
  // shows where it stopped, so add a row for the attempt.
  const isStopUnrecorded =
    wasCancelledWhileRunning(job) &&
    stepRows.every(({ state }) => state !== STOPPED_ROW_STATUS.state);
  const latest = stepRows.length === 0 || isStopUnrecorded ? latestAttemptRow(run) : [];
  return (
    [...errored.map((error) => failedAttemptRow(run, error)), ...stepRows, ...latest]
      .map((row) => ({ row, atMs: getRowStartMs(row), endMs: barsEndMs(row.bars) }))
      // Of the unstored steps, the one that threw last is the next to run.
      .toSorted((a, b) =>
        Math.min(a.atMs, b.atMs) === Infinity ? b.endMs - a.endMs : a.atMs - b.atMs,
      )
      .map(({ row }) => row)
  );
}

function groupByStep(job: StoredJobDetails, steps: readonly StoredStep[]): readonly StepRecords[] {
  const all = new Map<string, StepRecords>();
  const getRecords = (kind: StepRecords["kind"], name: string): StepRecords => {
    const records = all.get(`${kind} ${name}`) ?? { kind, name, steps: [], errors: [] };
    all.set(`${kind} ${name}`, records);
    return records;
  };
  // A sleep that has an error is the backoff between two attempts of a step. Group it with that
  // step, so that both appear in one timeline row.
  for (const step of steps)
    getRecords(step.error === undefined ? step.kind : "step", step.name).steps.push(step);
  for (const error of job.errors)
    if (error.step !== undefined) getRecords("step", error.step).errors.push(error);
  for (const { name, startedAt } of job.runningSteps ?? []) {
    const records = getRecords("step", name);
    const failedEarlier = (step: StoredStep): boolean =>
      step.error !== undefined && (step.endedAt ?? step.startedAt) <= startedAt;
    if (records.steps.every(failedEarlier)) records.runningSince = Number(startedAt);
  }
  return [...all.values()];
}

function buildStepRow(run: TimelineContext, records: StepRecords): TimelineRow {
  const { kind, name, steps, errors, runningSince } = records;
  const bars = [...errors.flatMap(failedAttemptBar), ...steps.map((step) => toStepBar(run, step))];
  const id = toElementId(`${kind} ${name}`);
  const row = { id, kind, name, steps, errors, bars };
  if (runningSince !== undefined) {
    const { tone, state } = latestAttemptState(run.job) ?? STOPPED_ROW_STATUS;
    return { ...row, tone, state, bars: [...bars, createBar(tone, runningSince, run.endMs, true)] };
  }
  const last = steps.at(-1);
  const causedFailure =
    (last === undefined || last.hasFailed) &&
    errors.some((error) => causedFailureOrRetry(run.job, error));
  if (last === undefined) return { ...row, ...statusOfErroredRow(run.job, causedFailure) };
  if (last.endedAt === null && run.job.finishedAt !== null)
    return { ...row, tone: "over", state: "unfinished" };
  const tone = causedFailure ? "failed" : getStepStyle(run, last);
  return { ...row, tone, state: stepStateLabel(last) };
}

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

/** Returns the bar for a step that threw, or none if the stored error's timestamp is invalid. */
function failedAttemptBar({ at, stepRanMs: [began, threw] = [0, 0] }: StoredError): readonly Bar[] {
  const atMs = Date.parse(at);
  return Number.isNaN(atMs) ? [] : [createBar("failed", atMs - began, atMs - threw, true)];
}

function failedAttemptRow({ job }: TimelineContext, error: StoredError): TimelineRow {
  const isLost = errorTitle(error) === "LEASE_EXPIRED";
  const began =
    error.startedAt ?? (isFromLatestAttempt(job, error) ? job.startedAt?.toISOString() : undefined);
  const [from, to] = [Date.parse(began ?? ""), Date.parse(error.at)];
  return {
    id: toElementId(`attempt ${began ?? error.at + error.attempt}`),
    kind: "attempt",
    name: `Attempt ${error.attempt}`,
    // If the attempt's lease expired, its real run time is unknown. Its bar is then marked as idle,
    // so that the axis may compress it.
    bars: Number.isNaN(to) ? [] : [createBar("failed", from || to, to, !isLost)],
    steps: [],
    errors: [error],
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
  return [{ id, kind: "attempt", name, tone, state, bars, steps: [], errors: [] }];
}

/** Derives a short, URL-safe element id using the FNV-1a hash. */
function toElementId(text: string): string {
  let hash = 0x81_1c_9d_c5;
  for (let index = 0; index < text.length; index += 1)
    hash = Math.imul(hash ^ text.charCodeAt(index), 0x1_00_01_93);
  return `row-${(hash >>> 0).toString(36)}`;
}

/** Consecutive timeline rows that are collapsed into one line. */
export interface CollapsedRows {
  readonly rows: readonly TimelineRow[];
  /** The 1-based index of the first collapsed row. */
  readonly first: number;
}

export type TimelineEntry = TimelineRow | CollapsedRows;

/** Timelines with at most this many rows are shown in full. */
const MAX_UNCOLLAPSED_ROWS = 60;
/** How many rows of each kind stay visible in a long timeline. */
const MAX_ROWS_SHOWN = { first: 8, last: 12, notDone: 30, slowest: 3, requested: 100 };

/**
 * Hides rows of a long timeline, keeping the first, last, slowest and unsuccessful ones.
 *
 * @param requested More rows to keep. `from` is the 1-based index of a hidden range that the user
 * expanded. `ids` are the rows that are open or on screen.
 */
export function collapseRows(
  rows: readonly TimelineRow[],
  requested: { readonly from: number; readonly ids: readonly string[] },
): readonly TimelineEntry[] {
  if (rows.length <= MAX_UNCOLLAPSED_ROWS) return rows;
  const lengths = new Map(rows.map((row) => [row, barsEndMs(row.bars) - barsStartMs(row.bars)]));
  const slowest = rows.toSorted((a, b) => (lengths.get(b) ?? 0) - (lengths.get(a) ?? 0));
  const expanded = requested.from >= 1 ? rows.slice(requested.from - 1) : [];
  const latestWithTone = (...tones: readonly StatusStyle[]): readonly TimelineRow[] =>
    rows.filter(({ tone }) => tones.includes(tone)).slice(-MAX_ROWS_SHOWN.notDone);
  const shown = new Set([
    ...rows.slice(0, MAX_ROWS_SHOWN.first),
    ...rows.slice(-MAX_ROWS_SHOWN.last),
    ...rows.filter(({ errors }) => errors.length > 0),
    ...latestWithTone("failed", "running"),
    ...latestWithTone("caught", "waiting"),
    ...slowest.slice(0, MAX_ROWS_SHOWN.slowest),
    ...expanded.slice(0, MAX_ROWS_SHOWN.requested),
    ...rows.filter(({ id }) => requested.ids.includes(id)).slice(0, MAX_ROWS_SHOWN.requested),
  ]);
  const entries: (TimelineRow | { rows: TimelineRow[]; first: number })[] = [];
  for (const [index, row] of rows.entries()) {
    const last = entries.at(-1);
    if (shown.has(row)) entries.push(row);
    else if (last !== undefined && "rows" in last) last.rows.push(row);
    else entries.push({ rows: [row], first: index + 1 });
  }
  return entries.flatMap<TimelineEntry>((entry) =>
    "rows" in entry && entry.rows.length === 1 ? entry.rows : entry,
  );
}
