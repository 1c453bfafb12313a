import { eventErrorWithStack } from "../../base/event-error.js";
import { monotonicMs } from "../../base/time.js";
import { findOriginalIssues } from "../../define/follow-ups.js";
import { type AttemptOptions, storedSchemaError } from "../../engine/attempt/run-job.js";
import { type ClaimExtension, withExtension } from "../../engine/claim/request.js";
import type { WorkerContext, WorkerFeature } from "../../engine/context.js";
import { attemptEventFields, type LeasedJob } from "../../engine/lease/leased-job.js";
import { ORIGINAL_PAYLOAD, SKIP_BAD_PAYLOAD_MS, SKIP_BAD_PAYLOAD_SQL } from "./sql.js";

/** Makes a worker skip jobs whose payload it cannot parse, leaving them to other app versions. */
export interface BadPayloadHooks extends WorkerFeature {
  /**
   * Called when a payload fails validation; emits `job.unreadable` once per job. Undefined in the
   * test kit, where there are no other workers and the job fails instead.
   */
  readonly onUnreadable: ((leased: LeasedJob, error: unknown) => void) | undefined;
}

/** Makes a claim skip jobs whose payload this worker recently failed to parse. */
export const SKIP_BAD_PAYLOADS: ClaimExtension = {
  name: "avoiding",
  filter: SKIP_BAD_PAYLOAD_SQL,
};

/** Maximum number of job ids remembered to deduplicate `job.unreadable` events. */
const MAX_REMEMBERED_JOB_IDS = 10_000;

/**
 * Makes a worker skip jobs whose payload it could not parse. The claim query has the extra filter
 * only for five minutes after the last such job.
 */
export function badPayloadHooks({ isSingleVersion, emit }: WorkerContext): BadPayloadHooks {
  if (isSingleVersion) return { onUnreadable: undefined };
  const reportedIds = new Set<number>();
  let skipUntilMs = 0;
  return {
    onUnreadable(leased, thrown) {
      skipUntilMs = monotonicMs() + SKIP_BAD_PAYLOAD_MS;
      const { id } = leased.job;
      if (reportedIds.has(id)) return;
      if (reportedIds.size >= MAX_REMEMBERED_JOB_IDS) reportedIds.clear();
      reportedIds.add(id);
      const attempt = attemptEventFields(leased);
      emit?.({ type: "job.unreadable", ...attempt, error: eventErrorWithStack(thrown) });
    },
    beforeClaim: (request) =>
      monotonicMs() < skipUntilMs ? withExtension(request, SKIP_BAD_PAYLOADS) : request,
  };
}

/** An hour, less the time for which a worker skips the job after releasing it. */
const LAST_RELEASE_MS: number = 3_600_000 - SKIP_BAD_PAYLOAD_MS;

/** Leaves a follow-up with an unreadable original payload to other workers, for up to an hour. */
export function createFollowUpCheck({
  jobs,
  isSingleVersion,
}: WorkerContext): AttemptOptions["checkFollowUp"] {
  if (isSingleVersion) return undefined;
  return (leased) => {
    const { job, definition } = leased;
    const issues = findOriginalIssues(jobs, definition.presentName ?? job.name, job.payload);
    if (issues === undefined) return;
    const since = job.firstUnreadableAt;
    if (since === undefined || job.claimedUs / 1_000 - Date.parse(since) < LAST_RELEASE_MS)
      throw storedSchemaError(leased, ORIGINAL_PAYLOAD, issues);
  };
}
