/** Converts a job's poll results into the update messages of one `watch` call. */
import { captureContext } from "../../base/async-context.js";
import {
  assertKnownOptions,
  checkBoolean,
  checkFunction,
  optionError,
} from "../../base/options.js";
import { currentJobName } from "../../define/earlier-names.js";
import type { JobMap } from "../../define/job-definition.js";
import { readResult } from "../../define/parse-payload.js";
import type { JobWatchDeps, WatchArguments, WatchedJob, WatchOptions } from "./define.js";
import { hasEnded, subscribeToJob } from "./job-poller.js";
import { resolveJobReference } from "./job-reference.js";
import { createMessageStream, type MessageStream } from "./message-stream.js";
import { type OutputPage, sanitizePosition, unchangedOutputJson } from "./output-pages.js";
import type { JobSnapshot } from "./sql.js";
import { createVisibilityCheck } from "./tenant-scope.js";

const METHOD_NAME = "watch()";

/** One update about a job, as sent to a consumer of `queue.watch`. */
export interface WatchUpdate {
  /** A `WatchedJob` as single-line JSON. */
  readonly json: string;
  readonly hasEnded: boolean;
  /** The output position to resume from. Undefined without `showOutput`. */
  readonly position: string | undefined;
}

interface WatchTransport<T> {
  readonly toMessage: (update: WatchUpdate) => T;
  /** The output position from the browser's `Last-Event-ID` header. */
  readonly lastEventId?: string | null | undefined;
}

/**
 * Streams updates until the job finishes or the stream is closed.
 *
 * A slow client may miss intermediate job states, but must not miss output. So output is fetched
 * only after the client has read every message sent so far.
 *
 * @throws {QueueError} `INVALID_OPTION` or `UNKNOWN_JOB` for an invalid argument.
 */
export function watchJob<T>(
  deps: JobWatchDeps,
  tenant: string | null,
  [db, job, options = {}]: WatchArguments,
  { toMessage, lastEventId }: WatchTransport<T>,
): MessageStream<T> {
  checkWatchOptions(options);
  const reference =
    typeof job === "object" ? resolveJobReference(deps.jobs, METHOD_NAME, job) : undefined;
  const pollRequest = reference?.pollRequest ?? { id: job as number, name: null, key: undefined };
  const messages = createMessageStream<T>();
  let position = options.showOutput ? sanitizePosition(lastEventId ?? options.after) : undefined;
  let lastSentState = "";
  // The app's result schema runs in the caller's async context, not in that of the shared poller.
  const inCallerContext = captureContext();

  const sendUpdate = (watched: WatchedJob, page: OutputPage | undefined): void => {
    const state = JSON.stringify(watched, bigintAsString);
    position = page?.position ?? position;
    if (state === lastSentState && page?.splice === undefined) return;
    lastSentState = state;
    const json = addOutputJson(state, position, page?.splice);
    messages.send(toMessage({ json, hasEnded: watched.hasEnded, position }));
    if (watched.hasEnded) messages.end();
  };

  const stop = subscribeToJob(deps, METHOD_NAME, db, {
    ...pollRequest,
    isVisibleToTenant: createVisibilityCheck(deps, METHOD_NAME, tenant, options),
    includeUnfinished: true,
    get position() {
      return position;
    },
    hasUnreadUpdate: () => position !== undefined && messages.isFull(),
    onUpdate(snapshot, page) {
      const error = snapshot === "missing" ? undefined : reference?.getNameMismatchError(snapshot);
      if (error !== undefined) return messages.end(error);
      const watched = inCallerContext(() =>
        toWatchedJob(deps.jobs, pollRequest.id, snapshot, options),
      );
      sendUpdate(page?.hasMore ? asStillRunning(watched) : watched, page);
    },
    onError: messages.end,
  });
  messages.onEnd(stop);
  return messages;
}

function checkWatchOptions(options: WatchOptions): void {
  const flags = ["showResult", "showError", "showOutput"] as const;
  assertKnownOptions(METHOD_NAME, options, [...flags, "after", "signal", "context", "allTenants"]);
  for (const name of flags)
    if (options[name] !== undefined) checkBoolean(`${METHOD_NAME}: ${name}`, options[name]);
  const { after = null, signal, showOutput } = options;
  if (after !== null && (typeof after !== "string" || !showOutput))
    throw optionError(`${METHOD_NAME}: after`, "the position of an update, and needs showOutput");
  if (signal !== undefined)
    checkFunction(`${METHOD_NAME}: signal.addEventListener`, signal?.addEventListener);
}

/** Builds a watcher's update. The error and result are opt-in, since they may be sensitive. */
function toWatchedJob(
  jobs: JobMap,
  id: number,
  snapshot: JobSnapshot | "missing",
  { showResult, showError }: WatchOptions,
): WatchedJob {
  if (snapshot === "missing") return { id, status: "deleted", hasEnded: true, progress: null };
  const { status, progress, error } = snapshot;
  return {
    id,
    status,
    hasEnded: hasEnded(snapshot),
    progress,
    ...(showResult === true && { result: toShownResult(jobs, id, snapshot) }),
    ...(showError === true && { error }),
  };
}

/**
 * Passes the result through its schema, as `waitForJob` does, since a transform may remove secrets.
 * Undefined if the result is not stored, or this process has no definition to read it with.
 *
 * @throws {QueueError} `INVALID_PAYLOAD` if the result does not match its schema.
 */
function toShownResult(jobs: JobMap, id: number, job: JobSnapshot): unknown {
  if (job.result === undefined) return undefined;
  if (job.status !== "done") return null;
  const name = currentJobName(jobs, job.name);
  const definition = Object.hasOwn(jobs, name) ? jobs[name] : undefined;
  return definition && readResult({ id, name }, definition, job.result);
}

/** A result schema may transform a value to a bigint, which JSON cannot represent. */
const bigintAsString = (_: string, value: unknown): unknown =>
  typeof value === "bigint" ? String(value) : value;

/**
 * Presents a finished job as running, so that a client keeps reading until it has all the output.
 */
function asStillRunning(job: WatchedJob): WatchedJob {
  if (!job.hasEnded) return job;
  return { ...job, status: "running", hasEnded: false, ...("result" in job && { result: null }) };
}

/**
 * Adds `output` and `position` to a job's serialized state. It concatenates strings, so that output
 * shared by several readers is serialized only once.
 */
const addOutputJson = (state: string, position: string | undefined, splice?: string): string =>
  position === undefined
    ? state
    : `${state.slice(0, -1)},"output":${splice ?? unchangedOutputJson(position)},"position":"${position}"}`;
