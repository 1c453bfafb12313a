/** Rules for a follow-up whose schema rejects the payload of the original job (ADR 0027). */
import { isObject } from "../../base/options.js";
import { findOriginalIssues } from "../../define/follow-ups.js";
import type { JobDefinition } from "../../define/job-definition.js";
import { type AttemptOptions, storedSchemaError } from "../../engine/attempt/run-job.js";
import type { WorkerContext } from "../../engine/context.js";
import { ORIGINAL_PAYLOAD, SKIP_BAD_PAYLOAD_MS } from "../unreadable/sql.js";

/** An hour, less the time for which a worker skips the job after releasing it. */
const LAST_RELEASE_MS: number = 3_600_000 - SKIP_BAD_PAYLOAD_MS;

/** Creates the check that leaves such a follow-up to other app versions, for up to an hour. */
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

/**
 * Replaces the keys that a follow-up derives from the original payload. That is null for every
 * unreadable job, so these keys would merge the follow-ups of unrelated jobs.
 */
export function withoutPayloadKeys(
  definition: JobDefinition,
  output: unknown,
  originalId: number,
): JobDefinition {
  const readsPayload = (derive: ((payload: never) => unknown) | undefined): boolean => {
    if (derive === undefined) return false;
    // After a transform, any field may come from the payload.
    if (!isObject(output) || output["payload"] !== null) return true;
    let isRead = false;
    derive({
      ...output,
      get payload(): null {
        isRead = true;
        return null;
      },
    } as never);
    return isRead;
  };
  const { idempotencyKey, orderingKey, sequenceNumber, debounce } = definition;
  return {
    ...definition,
    ...(readsPayload(idempotencyKey) && { idempotencyKey: () => `unreadable:${originalId}` }),
    ...([orderingKey, debounce?.deriveKey, sequenceNumber].some(readsPayload) && {
      orderingKey: undefined,
      debounce: debounce && { ...debounce, deriveKey: undefined },
    }),
  };
}
