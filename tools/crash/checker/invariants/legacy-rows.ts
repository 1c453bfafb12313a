import type { AuditEntry } from "../../ledger/entries.js";
import type { Ledger } from "../../ledger/read-ledger.js";
import { type InvariantResult, startInvariantCheck } from "../verdict.js";

/** Invariant V1: every 0.2.0 row is eventually converted, including finished jobs. */
export function checkLegacyRowsConverted({ jobs }: Ledger): InvariantResult {
  const check = startInvariantCheck("V1", "at the end no row is in the format of 0.2.0");
  for (const { jobId, name, status, isOld } of jobs)
    check.record(isOld && `${name} job ${jobId} is ${status}, and was not converted`);
  return check.verdict();
}

/** Invariant V2: converting a 0.2.0 row preserves its limit key and due time. */
export function checkConversionsLossless({ audit }: Ledger): InvariantResult {
  const check = startInvariantCheck(
    "V2",
    "a conversion keeps the job's limit key and its due time",
  );
  for (const entry of audit) {
    const { jobId, old, new: now, isConverted } = entry;
    if (!isConverted || old === null || now === null) continue;
    const shiftMs = now.dueMs - old.dueMs;
    check.record(
      (now.limitKey !== old.limitKey &&
        `job ${jobId} had the limit key ${old.limitKey}, and has ${now.limitKey}`) ||
        (shiftMs !== 0 &&
          !mayChangeDueTime(entry) &&
          `job ${jobId} was moved by ${Math.round(shiftMs)} ms`),
    );
  }
  return check.verdict();
}

/** Upper bound on the debounce delay of the test jobs. */
const LONGEST_DELAY_MS = 5_000;

/**
 * Whether the row change may move the due time. Settling or requeueing may set any time. A wake-up,
 * debounce or unblock sets a time close to now.
 */
function mayChangeDueTime({ old, new: now, name, hasSteps, atMs }: AuditEntry): boolean {
  if (old === null || now === null || old.status !== now.status) return true;
  const mayMove = hasSteps || name === "debounced" || old.isBlocked;
  return mayMove && Math.abs(now.dueMs - atMs) < LONGEST_DELAY_MS;
}
