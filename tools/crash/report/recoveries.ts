import { groupBy, isClaim } from "../checker/history.js";
import type { Ledger } from "../ledger/read-ledger.js";
import { PER_KEY_QUEUES } from "../programs/jobs.js";

/** Recovery times after faults, in milliseconds. */
export interface RecoveryTimes {
  /**
   * Time from a worker's kill until each of its jobs is reclaimed. Counts only a job's first lease
   * expiry: after the second it is a suspected poison job and is delayed on purpose. Like the
   * next two, it leaves out `perKey` queues.
   */
  readonly afterKill: readonly number[];
  /**
   * Time from lease expiry to the reclaim. An in-flight renewal may extend a lease after the kill.
   */
  readonly afterLease: readonly number[];
  /**
   * For each job reclaimed more than 2 s after lease expiry: how many new jobs of its queue, due
   * later and of no higher priority, were claimed during the excess delay.
   */
  readonly overtakings: readonly number[];
  /** Like `afterKill`, for jobs of `perKey` queues, which also wait for their key's next turn. */
  readonly afterKillPerKey: readonly number[];
  /** Time from the restarted server accepting connections to the first completed job. */
  readonly afterRestart: readonly number[];
}

export function measureRecoveries(ledger: Ledger): RecoveryTimes {
  return { ...measureKillRecovery(ledger), afterRestart: measureRestartRecovery(ledger) };
}

/** Target time from lease expiry until a killed worker's job is reclaimed. */
export const RECLAIM_TARGET_MS = 2_000;

function measureKillRecovery(ledger: Ledger): Omit<RecoveryTimes, "afterRestart"> {
  const reclaims = findReclaims(ledger);
  const isPerKey = ({ queue }: Reclaim): boolean => queue in PER_KEY_QUEUES;
  const sinceKill = ({ atMs, killedAtMs }: Reclaim): number => atMs - killedAtMs;
  const plain = reclaims.filter((reclaim) => !isPerKey(reclaim));
  const fresh = ledger.audit
    .filter((entry) => isClaim(entry) && entry.old?.version === 0)
    .map(toClaimPosition);
  return {
    afterKill: plain.map(sinceKill),
    afterLease: plain.map(({ atMs, expiredAtMs }) => atMs - expiredAtMs),
    overtakings: plain
      .filter(({ atMs, expiredAtMs }) => atMs > expiredAtMs + RECLAIM_TARGET_MS)
      .map((late) => fresh.filter((other) => overtakes(other, late)).length),
    afterKillPerKey: reclaims.filter(isPerKey).map(sinceKill),
  };
}

export const SLOWEST_RECLAIMS_HEADER = ["name", "queue", "priority", "due time", "reclaimed"];

/** The ten longest waits after a lease's end. Some jobs rightly wait, as behind higher priorities. */
export const listSlowestReclaims = (ledger: Ledger): string[][] =>
  findReclaims(ledger)
    .sort((a, b) => b.atMs - b.expiredAtMs - (a.atMs - a.expiredAtMs))
    .slice(0, 10)
    .map(({ name, queue, priority, dueMs, atMs, expiredAtMs }) => [
      name,
      queue,
      String(priority),
      `${Math.round(expiredAtMs - dueMs)} ms before the lease's end`,
      `${Math.round(atMs - expiredAtMs)} ms after it`,
    ]);

/** The claim of a job whose worker was killed. */
interface Reclaim extends ClaimPosition {
  readonly name: string;
  readonly killedAtMs: number;
  /** The end of the lease, or the kill if that came later. */
  readonly expiredAtMs: number;
}

function findReclaims({ audit, fleet }: Ledger): Reclaim[] {
  const killedAt = new Map(
    fleet.flatMap((entry) =>
      entry.what === "exit" && entry.signal === "SIGKILL" ? [[entry.who, entry.atMs] as const] : [],
    ),
  );
  return [...groupBy(audit.filter(isClaim), ({ jobId }) => jobId).values()].flatMap((claims) =>
    claims.flatMap((claim, index) => {
      const killedAtMs = killedAt.get(claims[index - 1]?.who ?? "nobody") ?? Infinity;
      // A reclaim that happened before the kill was not caused by it.
      if (!isFirstLeaseExpiry(claim) || claim.atMs <= killedAtMs) return [];
      const expiredAtMs = Math.max(killedAtMs, claim.old?.leaseMs ?? 0);
      return [{ ...toClaimPosition(claim), name: claim.name, killedAtMs, expiredAtMs }];
    }),
  );
}

type Entry = Ledger["audit"][number];

/** A claim's time, and the job's sort position at that time. */
interface ClaimPosition {
  readonly atMs: number;
  readonly queue: string;
  readonly priority: number;
  readonly dueMs: number;
}

const toClaimPosition = ({ atMs, old }: Entry): ClaimPosition => ({
  atMs,
  queue: old?.queue ?? "",
  priority: old?.priority ?? 0,
  dueMs: old?.dueMs ?? 0,
});

const overtakes = (other: ClaimPosition, late: Reclaim): boolean =>
  other.atMs > late.expiredAtMs + RECLAIM_TARGET_MS &&
  other.atMs < late.atMs &&
  // Queues take turns, so their due times are not comparable.
  other.queue === late.queue &&
  other.priority >= late.priority &&
  other.dueMs > late.dueMs;

const isFirstLeaseExpiry = ({ old }: Entry): boolean =>
  old?.status === "running" && old.expired === 0;

function measureRestartRecovery({ audit, facts }: Ledger): number[] {
  const completions = getCompletionTimes(audit);
  return facts.restartedAtMs.flatMap((upMs) => {
    const first = completions.find((atMs) => atMs > upMs);
    return first === undefined ? [] : [first - upMs];
  });
}

/** When jobs became done, in milliseconds since 1970. */
export const getCompletionTimes = (audit: Ledger["audit"]): number[] =>
  audit
    .filter(({ old, new: now }) => old?.status === "running" && (now?.status ?? "done") === "done")
    .map(({ atMs }) => atMs);
