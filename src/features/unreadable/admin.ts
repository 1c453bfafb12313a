/** The operator-facing explanation for a job whose stored payload fails validation. */
import { richText, type TextSegment } from "../../feature-admin/format.js";
import { BAD_PAYLOAD_TIMEOUT_MS, ORIGINAL_PAYLOAD } from "./sql.js";

/** Describes how many workers have rejected the payload, since when, and when the job will fail. */
export function describeUnreadablePayload(
  tried: { readonly since: Date; readonly workers: number },
  lastError: string | null,
): readonly TextSegment[] {
  const { workers, since } = tried;
  if (lastError?.includes(ORIGINAL_PAYLOAD))
    return richText`The ${ORIGINAL_PAYLOAD} failed schema validation on every worker that tried it (${workers} since ${since}). This follow-up waits up to an hour for a worker with a compatible schema, and then runs with a null payload.`;
  const end = new Date(Number(since) + BAD_PAYLOAD_TIMEOUT_MS);
  return richText`Its payload failed schema validation on every worker that tried it (${workers} since ${since}). It is waiting for a worker with a compatible schema, and will fail after ${end}.`;
}
