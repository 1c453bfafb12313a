import type { AttemptEntry, AuditEntry, EffectEntry } from "../ledger/entries.js";
import type { Ledger } from "../ledger/read-ledger.js";
import { childJobNumber, followUpJobNumber } from "../plan/numbers.js";
import type { JobKind } from "../plan/workload.js";

/** All ledger entries for one job. */
export interface JobHistory {
  readonly jobId: number;
  readonly no: number;
  readonly kind: JobKind;
  readonly audit: readonly AuditEntry[];
  readonly starts: readonly AttemptStart[];
  readonly ends: readonly AttemptEnd[];
  readonly effects: readonly EffectEntry[];
  readonly outside: readonly EffectEntry[];
  readonly ending: FinalJobState;
}

/** A job's final state. `removed` means done and deleted, and `open` means unfinished. */
export type FinalJobState = "done" | "removed" | "failed" | "cancelled" | "open";

export type AttemptStart = Extract<AttemptEntry, { what: "start" }>;
export type AttemptEnd = Extract<AttemptEntry, { what: "end" }>;

/** Groups the ledger entries by job id. */
export function buildJobHistories(ledger: Ledger): Map<number, JobHistory> {
  const audit = groupBy(ledger.audit, ({ jobId }) => jobId);
  const starts = groupBy(
    ledger.attempts.filter((entry): entry is AttemptStart => entry.what === "start"),
    ({ jobId }) => jobId,
  );
  const ends = groupBy(
    ledger.attempts.filter((entry): entry is AttemptEnd => entry.what === "end"),
    ({ jobId }) => jobId,
  );
  const effects = groupBy(ledger.effects, ({ jobId }) => jobId);
  const outside = groupBy(ledger.outside, ({ jobId }) => jobId);
  return new Map(
    [...audit].map(([jobId, versions]) => {
      const { no, name } = versions[0] as AuditEntry;
      const history: JobHistory = {
        jobId,
        no,
        kind: name as JobKind,
        audit: versions,
        starts: starts.get(jobId) ?? [],
        ends: ends.get(jobId) ?? [],
        effects: effects.get(jobId) ?? [],
        outside: outside.get(jobId) ?? [],
        ending: getFinalState(versions),
      };
      return [jobId, history];
    }),
  );
}

function getFinalState(versions: readonly AuditEntry[]): FinalJobState {
  const last = versions.at(-1);
  if (last?.op === "DELETE") return "removed";
  const status = last?.new?.status;
  return status === "done" || status === "failed" || status === "cancelled" ? status : "open";
}

const KINDS_WITHOUT_COMMIT: ReadonlySet<JobKind> = new Set([
  "settle",
  "keyed-settle",
  "ordered-settle",
  "contested-settle",
  "hopeless",
  "late",
  "hanging",
  "poison",
  "leaf",
  "broken-leaf",
]);

/** Whether the handlers of a kind write their effect through `commit`. */
export const usesCommit = (kind: JobKind): boolean => !KINDS_WITHOUT_COMMIT.has(kind);

/** Whether the row change is a claim, which increments the lease version. */
export const isClaim = ({ old, new: now }: AuditEntry): boolean =>
  old !== null && now !== null && now.version > old.version;

/** Whether the row change sets `cancel_requested_at`. */
export const setsCancelFlag = ({ old, new: now }: AuditEntry): boolean =>
  old !== null && now !== null && !old.isUnwanted && now.isUnwanted;

/** Whether the row change only requests cancellation, because the job is leased. */
export const isCancelRequest = (entry: AuditEntry): boolean =>
  setsCancelFlag(entry) &&
  JSON.stringify({ ...entry.old, isUnwanted: true }) === JSON.stringify(entry.new);

/** Whether the row change cancels the job immediately, because the job is not leased. */
export const isImmediateCancel = (entry: AuditEntry): boolean =>
  setsCancelFlag(entry) && entry.new?.status === "cancelled";

/** Whether the row change is a requeue, which resets the attempt count. */
export const isRequeue = ({ old, new: now }: AuditEntry): boolean =>
  (old?.status === "failed" || old?.status === "cancelled") &&
  now?.status === "queued" &&
  now.version === old.version &&
  now.attempts === 0 &&
  !now.isUnwanted;

/** Whether the row change only blocks a queued job behind another job of its ordering key. */
export const isBlocking = ({ old, new: now }: AuditEntry): boolean =>
  old?.status === "queued" &&
  !old.isBlocked &&
  JSON.stringify({ ...old, isBlocked: true }) === JSON.stringify(now);

/** Whether the row change comes from `step.restart()`, which changes `round` in the payload. */
export const isRestart = ({ old, new: now }: AuditEntry): boolean =>
  old !== null && now !== null && now.round !== old.round;

/** Whether the row change only unblocks the next job of an ordering key. */
export const isUnblocking = ({ old, new: now }: AuditEntry): boolean =>
  old?.status === "queued" &&
  now?.status === "queued" &&
  old.isBlocked &&
  !now.isBlocked &&
  now.version === old.version &&
  now.attempts === old.attempts;

const isSame = (a: object | null, b: object | null): boolean =>
  JSON.stringify(a) === JSON.stringify(b);

/**
 * Whether the row change only wakes a job that waits in a step, or admits a due job to its limit
 * key's backlog. Any process may do this, even while the job runs.
 */
export const isWaking = ({ old, new: now, hasSteps, hasLine }: AuditEntry): boolean =>
  (old?.status === "queued" || old?.status === "running") &&
  (hasSteps ? isSame({ ...old, dueMs: now?.dueMs }, now) : hasLine && isSame(old, now));

/**
 * Whether a row change only stores an open job's progress, which includes the name of a slow step.
 * The worker of the latest claim may do that until the next claim, even after its attempt or lease
 * has ended.
 */
export const isProgressWrite = ({ old, new: now, writesProgress }: AuditEntry): boolean =>
  writesProgress && (old?.status === "queued" || old?.status === "running") && isSame(old, now);

/** Whether the row change only converts the row from the 0.2.0 format. */
export const isConversion = ({ old, new: now, isConverted }: AuditEntry): boolean =>
  isConverted && isSame(old, now);

/** Whether the row change replaces the payload and due time of an unstarted debounced job. */
export const isReplacement = ({ name, old, new: now }: AuditEntry): boolean =>
  name === "debounced" &&
  old?.status === "queued" &&
  old.version === 0 &&
  isSame({ ...old, dueMs: now?.dueMs }, now);

/** The workload numbers (`no`) of the enqueues merged into a job. A debounced job has several. */
export const getJobNumbers = ({ audit }: JobHistory): ReadonlySet<number> =>
  new Set(audit.map(({ no }) => no));

/** The processes that run the previous release. */
export const getOldReleaseProcesses = ({ fleet }: Ledger): ReadonlySet<string> =>
  new Set(fleet.flatMap((entry) => (entry.what === "spawn" && entry.isOld ? [entry.who] : [])));

/** Whether the job number belongs to a job enqueued by a handler's commit, not by a producer. */
export const isChild = (no: number): boolean =>
  no >= childJobNumber(0) && no < followUpJobNumber(0);

/** Groups entries by key, preserving their order. */
export function groupBy<T, K>(entries: Iterable<T>, keyOf: (entry: T) => K): Map<K, T[]> {
  const groups = new Map<K, T[]>();
  for (const entry of entries) {
    const group = groups.get(keyOf(entry));
    if (group === undefined) groups.set(keyOf(entry), [entry]);
    else group.push(entry);
  }
  return groups;
}
