import type { AuditEntry, AuditedRow } from "../../ledger/entries.js";
import type { Ledger } from "../../ledger/read-ledger.js";
import {
  isBlocking,
  isCancelRequest,
  isClaim,
  isConversion,
  isImmediateCancel,
  isProgressWrite,
  isReplacement,
  isRequeue,
  isUnblocking,
  isWaking,
  type JobHistory,
} from "../history.js";
import { type InvariantResult, startInvariantCheck } from "../verdict.js";

type Histories = ReadonlyMap<number, JobHistory>;

/** Invariant I7: the fencing token (lease version) increases by one per claim. */
export function checkLeaseVersions(_ledger: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "I7",
    "the lease version rises by one at each claim and never otherwise",
  );
  for (const { jobId, audit } of histories.values()) {
    for (const { old, new: now } of audit) {
      if (old === null || now === null) continue;
      const step = now.version - old.version;
      check.record(
        step !== 0 && step !== 1 && `job ${jobId}: version ${old.version} became ${now.version}`,
      );
    }
  }
  return check.verdict();
}

/**
 * Invariant F1: only the claiming worker writes for an attempt. Renewals and commits also need an
 * unexpired lease.
 */
export function checkWritesFenced(_ledger: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "F1",
    "renewals, commits and outcomes come from the process that claimed that version, renewals and commits while its lease is valid",
  );
  for (const job of histories.values()) {
    let holder = "nobody";
    for (const entry of job.audit) {
      if (isClaim(entry)) holder = entry.who;
      else if (isProgressWrite(entry))
        check.record(
          entry.who !== holder &&
            `job ${job.jobId}, claimed by ${holder}, got progress from ${entry.who}`,
        );
      else if (entry.old?.status === "running" && !needsNoLease(entry))
        check.record(findFenceViolation(job, entry, holder));
    }
  }
  return check.verdict();
}

/** Whether a process other than the lease holder may make this change to a running job. */
const needsNoLease = (entry: AuditEntry): boolean =>
  isCancelRequest(entry) || isWaking(entry) || isConversion(entry);

function findFenceViolation(
  { jobId, effects }: JobHistory,
  { old, new: now, who, xid, statementMs }: AuditEntry,
  holder: string,
): string | undefined {
  const version = `job ${jobId} at version ${old?.version}`;
  if (who !== holder) return `${version}, leased by ${holder}, was written by ${who}`;
  const isCommit = effects.some((effect) => effect.xid === xid);
  const lateMs = statementMs - (old?.leaseMs ?? 0);
  if (lateMs >= 0 && (isCommit || now?.status === "running"))
    return `${version} was ${isCommit ? "committed" : "renewed"} ${Math.round(lateMs)} ms after its lease had expired`;
  return undefined;
}

/** Invariant F2: a running job is reclaimed only after its lease expires. */
export function checkNoEarlyReclaim(_ledger: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "F2",
    "a running job is reclaimed only after its lease expires",
  );
  for (const { jobId, audit } of histories.values()) {
    for (const entry of audit) {
      if (!isClaim(entry) || entry.old?.status !== "running") continue;
      const earlyMs = (entry.old.leaseMs ?? 0) - entry.statementMs;
      check.record(earlyMs > 0 && `job ${jobId} was claimed ${Math.round(earlyMs)} ms too early`);
    }
  }
  return check.verdict();
}

/** Invariant F3: a worker never reclaims an attempt that it started itself. */
export function checkNoSelfReclaim(_ledger: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck("F3", "no worker reclaims an attempt that it started itself");
  for (const { jobId, audit, starts } of histories.values()) {
    for (const entry of audit) {
      const { app, old, new: now } = entry;
      // An operator's cancel leaves `locked_by` unchanged, so it would look like a self-reclaim.
      const isByWorker = app.startsWith("drizzle-queue");
      if (!isClaim(entry) || !isByWorker || old?.status !== "running") continue;
      const isOwn = old.lockedBy === now?.lockedBy;
      check.record(
        isOwn &&
          starts.some(({ version }) => version === old.version) &&
          `job ${jobId} at version ${old.version} was reclaimed by ${old.lockedBy}, which had started it`,
      );
    }
  }
  return check.verdict();
}

/** Invariant I9: every row change is a transition of the job state machine. */
export function checkStateTransitions(ledger: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "I9",
    "all state transitions are legal, and only a requeue leaves a final state",
  );
  const requeues = new Set(ledger.audit.filter(isRequeue).map(({ xid }) => xid));
  // A requeued job regains its position in its ordering key, which blocks the current head.
  const isBlockedByRequeue = (entry: AuditEntry): boolean =>
    isBlocking(entry) && requeues.has(entry.xid);
  const isException = (entry: AuditEntry, kind: string): boolean =>
    isBlockedByRequeue(entry) || (kind === "late" && isLeasedToFail(entry));
  for (const { jobId, kind, audit } of histories.values()) {
    let before: AuditedRow | null = null;
    for (const entry of audit) {
      const { op, old, new: now } = entry;
      const hasGap = op !== "INSERT" && JSON.stringify(old) !== JSON.stringify(before);
      check.record(
        (hasGap &&
          `job ${jobId}: a version between ${before?.version} and ${old?.version} is missing`) ||
          (!isLegal(entry) &&
            !isException(entry, kind) &&
            `job ${jobId}: ${describe(old)} became ${describe(now)}`),
      );
      before = now;
    }
  }
  return check.verdict();
}

/** A job that has missed its deadline is leased without a worker, and shows at least one attempt. */
const isLeasedToFail = ({ old, new: now }: AuditEntry): boolean =>
  old !== null &&
  isUnfinished(old) &&
  now?.status === "running" &&
  now.lockedBy === null &&
  now.version === old.version + 1 &&
  now.attempts === Math.max(old.attempts, 1);

const describe = (row: AuditedRow | null): string =>
  row === null
    ? "nothing"
    : `${row.status} v${row.version} a${row.attempts}/${row.maxAttempts}${row.isUnwanted ? " cancel requested" : ""}`;

function isLegal(entry: AuditEntry): boolean {
  const { old, new: now } = entry;
  if (old === null) {
    return now !== null && now.status === "queued" && now.version === 0 && now.attempts === 0;
  }
  // A done job may be deleted, and a running job may be completed by deleting it.
  if (now === null) return old.status === "running" || old.status === "done";
  if (
    [
      isUnblocking,
      isWaking,
      isConversion,
      isReplacement,
      isAttemptResetByStep,
      isProgressWrite,
    ].some((is) => is(entry))
  )
    return true;
  return isLegalForOperator(entry) || isLegalForWorker(old, now);
}

function isLegalForOperator(entry: AuditEntry): boolean {
  const { old, new: now } = entry;
  if (isRequeue(entry)) return true;
  const wasUnfinished = old !== null && isUnfinished(old);
  return (
    wasUnfinished &&
    (isCancelRequest(entry) || (isImmediateCancel(entry) && now?.attempts === old.attempts))
  );
}

function isLegalForWorker(old: AuditedRow, now: AuditedRow): boolean {
  if (now.round !== old.round) return isLegalRestart(old, now);
  return now.version > old.version ? isLegalClaim(old, now) : isLegalEnd(old, now);
}

const isUnfinished = ({ status }: AuditedRow): boolean =>
  status === "queued" || status === "running";

function isLegalClaim(old: AuditedRow, now: AuditedRow): boolean {
  // A claim may also unblock the job. Invariant I8 checks that the order was right.
  if (!isUnfinished(old) || now.isBlocked) return false;
  const isLost = old.status === "running";
  // A job with an expired lease and a cancel request must not run again.
  if (now.status === "running" && now.lockedBy !== null)
    return now.attempts === old.attempts + 1 && !(isLost && old.isUnwanted);
  return now.attempts === old.attempts && isLegalTerminalClaim(old, now);
}

/** Validates a claim that cancels or fails the job instead of starting an attempt. */
function isLegalTerminalClaim(old: AuditedRow, now: AuditedRow): boolean {
  if (now.status === "cancelled") return old.isUnwanted;
  // Either the claim failed the job, or the claiming worker is about to.
  const isFailing = now.status === "failed" || now.status === "running";
  return isFailing && old.attempts === old.maxAttempts && !old.isUnwanted;
}

/** A restart ends the attempt and resets the attempt count. */
const isLegalRestart = (old: AuditedRow, now: AuditedRow): boolean =>
  old.status === "running" &&
  now.status === "queued" &&
  !old.isUnwanted &&
  now.round === old.round + 1 &&
  now.version === old.version &&
  now.attempts === 0;

/** Recording a step resets the job's attempt count. */
const isAttemptResetByStep = ({ old, new: now, hasSteps }: AuditEntry): boolean =>
  hasSteps &&
  old?.status === "running" &&
  now?.status === "running" &&
  now.version === old.version &&
  now.round === old.round &&
  now.attempts === 1 &&
  now.expired === 0;

function isLegalEnd(old: AuditedRow, now: AuditedRow): boolean {
  if (old.status !== "running") return false;
  const isCounted = now.attempts === old.attempts;
  if (now.status === "running") return isCounted;
  if (now.status === "done" || now.status === "failed") return isCounted;
  const isRefunded = now.attempts === old.attempts - 1;
  // With a cancel request, the job is cancelled instead of being retried or released.
  return (isCounted || isRefunded) && old.isUnwanted === (now.status === "cancelled");
}
