import type { ClaimedJob } from "../queries/claim/claimed-row.js";
import type { NewJob } from "../row/insert.js";
import { inJsonbOrder } from "./jsonb-text.js";

/** The parts of a new job that its handler sees. */
export type PreparedJob = Omit<NewJob, "runAt" | "delayMs" | "input" | "traceContext">;

interface Claim {
  readonly id: number;
  readonly attempt: number;
  readonly leaseVersion: number;
  readonly createdMs?: number;
}

/** A job as a worker would have claimed it. */
export function claimedInTest(
  {
    name,
    presentName = name,
    queue,
    priority,
    maxAttempts,
    idempotencyKey,
    orderingKey,
    payload,
  }: PreparedJob,
  { id, attempt, leaseVersion, createdMs = Date.now() }: Claim,
): ClaimedJob {
  const nowMs = Date.now();
  return {
    id,
    name: presentName,
    queue,
    priority,
    maxAttempts,
    idempotencyKey,
    orderingKey,
    payload: JSON.parse(inJsonbOrder(payload)),
    length: payload.length,
    traceContext: null,
    attempts: attempt,
    leaseVersion,
    claimedUs: nowMs * 1_000,
    expiredLeases: 0,
    place: { atUs: nowMs * 1_000, id },
    createdMs,
    isProcessed: false,
    parentId: null,
    isRecovered: false,
    hasErrored: false,
  };
}
