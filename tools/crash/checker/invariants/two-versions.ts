import { PREVIOUS_VERSION } from "../../../../test/compatibility/versions.js";
import type { AuditEntry } from "../../ledger/entries.js";
import type { Ledger } from "../../ledger/read-ledger.js";
import { getOldReleaseProcesses, isClaim, type JobHistory } from "../history.js";
import { type InvariantResult, startInvariantCheck } from "../verdict.js";

type Histories = ReadonlyMap<number, JobHistory>;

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

/** Invariant V3: after a rollback, the previous release finishes all jobs by itself. */
export function checkRollbackFinishesJobs({ facts }: Ledger): InvariantResult {
  const check = startInvariantCheck(
    "V3",
    `${PREVIOUS_VERSION} alone finishes every job that is unfinished at the rollback`,
  );
  const { open = [], left = [] } = facts.rollback ?? {};
  for (const jobId of open) check.record(left.includes(jobId) && `job ${jobId} never finished`);
  return check.verdict();
}

/** Invariant V4: some jobs pass between the two versions. Otherwise the run would prove nothing. */
export function checkJobsCrossVersions(ledger: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "V4",
    "each version runs plain jobs, jobs with a limit key and jobs with steps that the other has enqueued or begun",
  );
  const old = getOldReleaseProcesses(ledger);
  const crossings = new Set<string>();
  for (const { kind, audit } of histories.values()) {
    const sides = audit
      .filter((entry) => entry.op === "INSERT" || isClaim(entry))
      .map(({ who }) => old.has(who));
    for (const isOld of sides.filter((side, index) => index > 0 && side !== sides[index - 1]))
      crossings.add(`${kind} ${isOld}`);
  }
  for (const kind of ["effect", "limited", "durable"])
    for (const isOld of [true, false])
      check.record(
        !crossings.has(`${kind} ${isOld}`) &&
          `no ${kind} job was handed over to ${isOld ? PREVIOUS_VERSION : "this version"}`,
      );
  return check.verdict();
}

/** Invariant V5: a debounced job runs with its latest payload, whichever version wrote the row. */
export function checkDebouncedPayloads(_ledger: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "V5",
    "a debounced job runs with the last payload that it was given",
  );
  for (const { jobId, kind, audit, starts } of histories.values()) {
    if (kind !== "debounced") continue;
    const latest = audit.at(-1)?.no;
    for (const { no } of starts)
      check.record(
        no !== latest && `job ${jobId} ran with payload ${no}, but its latest payload is ${latest}`,
      );
  }
  return check.verdict();
}
