/**
 * What a page shows of the thing that a form acts on. The facts leave out whatever changes while a
 * job merely runs and retries, so that they refuse no correct click on a busy job.
 */
import type { StoredLimit } from "../../define/queue-limits.js";
import type { StoredStep } from "../../features/steps/admin.js";
import type { StoredJob, StoredJobDetails } from "../../row/read.js";
import type { JobState } from "../../row/types.js";

/** A step's name can recur after a restart, so its start time is part of its identity. */
type Wait = Pick<StoredStep, "name" | "startedAt">;

/** Null means that there is no such thing. A fact that is undefined is not compared. */
export interface Facts {
  /** Distinguishes a job from a later one that reuses its id. */
  readonly createdAt?: Date;
  readonly end?: { readonly status: JobState; readonly at: Date } | null | undefined;
  /** Whether the job has failed, and blocks its ordering key. */
  readonly holdsKey?: boolean;
  /** Identifies a failure on a page that knows only when its attempt started. */
  readonly startedAt?: Date | null | undefined;
  readonly editedAt?: Date | null;
  /** The latest of the job's open sleeps. */
  readonly sleep?: Wait | null | undefined;
  /** The end of a delay or a snooze. */
  readonly dueAt?: Date | null | undefined;
  /** The wait that would receive a message. */
  readonly wait?: Wait | null | undefined;
  readonly pausedAt?: Date | null;
  /** The end of a throttle. */
  readonly until?: Date | null | undefined;
  /** A limit override. */
  readonly limit?: StoredLimit | null | undefined;
}

export const toWait = (step: StoredStep | undefined): Wait | null =>
  step ? { name: step.name, startedAt: step.startedAt } : null;

export function getJobFacts(
  { createdAt, status, finishedAt, payloadEditedAt, waitsFor, availableAt }: StoredJobDetails,
  steps: readonly StoredStep[] = [],
): Facts {
  // A step's retry delay is listed as a sleep with an error.
  const sleep = steps.findLast(
    ({ kind, endedAt, error }) => kind === "sleep" && !endedAt && !error,
  );
  return {
    createdAt,
    end: finishedAt && { status, at: finishedAt },
    editedAt: payloadEditedAt ?? null,
    sleep: toWait(sleep),
    dueAt: waitsFor === null || waitsFor === "snooze" ? availableAt : null,
  };
}

export interface MessageRef {
  readonly message: string;
  readonly key: string;
}

/** A job's open waits for any message, or for one. The first of those receives it. */
export const getMessageWaits = (
  job: StoredJob | undefined,
  steps: readonly StoredStep[],
  only?: MessageRef,
): readonly StoredStep[] =>
  (job?.finishedAt === null ? steps : [])
    .filter(({ kind, endedAt }) => kind === "message" && endedAt === null)
    .filter(({ message, key }) => !only || (message === only.message && key === only.key));

/** Encodes facts as the text that a form carries. */
export const encodeFacts = (facts: Facts): string =>
  Object.entries(facts)
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => new URLSearchParams({ [name]: JSON.stringify(value) }))
    .join(",");

/** Returns the JSON of each fact, by name. */
export const decodeFacts = (text: string): URLSearchParams =>
  new URLSearchParams(text.replaceAll(",", "&"));
