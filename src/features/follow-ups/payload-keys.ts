/** The keys of a follow-up whose schema rejects the original job's payload (ADR 0027). */
import { isObject } from "../../base/options.js";
import type { JobDefinition } from "../../define/job-definition.js";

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
