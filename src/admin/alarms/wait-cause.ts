/** The rule for why due jobs do not start, which incidents and a job's explanation share. */
import {
  type Allowance,
  BUSY_RATE_SHARE,
  type LimitUsage,
  type RateAllowance,
} from "../../features/limits/state-sql.js";

/** What is known about the waiting jobs of one queue. Whatever is unknown is omitted. */
export interface WaitEvidence {
  readonly now: Date;
  /** When the jobs are due. Only what lasts beyond that time delays them. @default now */
  readonly dueAt?: Date | undefined;
  readonly pausedAt?: Date | null | undefined;
  readonly namePausedAt?: Date | null | undefined;
  /** Whether a worker serves the jobs, according to `worker-coverage.ts`. */
  readonly isServed?: boolean | undefined;
  /** The throttles and limits of the queue, and of any of its limit keys. */
  readonly limits?: readonly LimitUsage[] | undefined;
}

/** Why jobs do not start, named as in `JobReasonCode`. A null `limitKey` is the whole queue. */
export type WaitCause =
  | { readonly reason: "paused"; readonly since: Date; readonly isOfName?: true }
  | { readonly reason: "unserved" }
  | { readonly reason: "held"; readonly limitKey: string | null; readonly until: Date }
  | { readonly reason: "limited"; readonly limitKey: string | null; readonly running: Allowance }
  | { readonly reason: "limited"; readonly limitKey: string | null; readonly starts: RateAllowance }
  | { readonly reason: "due" };

/**
 * Returns every cause, the main one first: a pause, a missing worker, the queue's throttle and
 * limits, and then those of its keys, largest backlog first. The result is only `due` if nothing
 * is known to delay the jobs but the wait for a free slot.
 */
export function findWaitCauses(evidence: WaitEvidence): readonly [WaitCause, ...WaitCause[]] {
  const { now, dueAt = now, pausedAt, namePausedAt, isServed, limits = [] } = evidence;
  const causes: WaitCause[] = [];
  if (pausedAt) causes.push({ reason: "paused", since: pausedAt });
  if (namePausedAt) causes.push({ reason: "paused", since: namePausedAt, isOfName: true });
  if (isServed === false) causes.push({ reason: "unserved" });
  const keys = limits
    .filter(({ limitKey, waiting }) => limitKey !== null && waiting !== 0)
    .toSorted((a, b) => (b.waiting ?? 0) - (a.waiting ?? 0));
  for (const usage of [...limits.filter(({ limitKey }) => limitKey === null), ...keys])
    causes.push(...findLimitCauses(usage, dueAt > now ? dueAt : now, now));
  const [main = { reason: "due" }, ...others] = causes;
  return [main, ...others];
}

function findLimitCauses(usage: LimitUsage, startAt: Date, now: Date): readonly WaitCause[] {
  const { limitKey, throttledUntil, running, starts } = usage;
  const causes: WaitCause[] = [];
  const outlasts = (end: Date | null | undefined): end is Date => Number(end) > Number(startAt);
  // The present usage says nothing about jobs that are due later.
  const isBinding = (allowance: Allowance, share: number): boolean =>
    startAt <= now && isUsedUp(allowance, share, usage.waiting);
  if (outlasts(throttledUntil)) causes.push({ reason: "held", limitKey, until: throttledUntil });
  if (running && isBinding(running, 1)) causes.push({ reason: "limited", limitKey, running });
  if (starts && (outlasts(starts.nextStartAt) || isBinding(starts, BUSY_RATE_SHARE)))
    causes.push({ reason: "limited", limitKey, starts });
  return causes;
}

/**
 * A limit that holds jobs back keeps freeing a little room, which workers take a moment to fill. So
 * it also counts as used up if `share` of it was just in use, and the jobs do not fit into the room.
 */
const isUsedUp = (allowance: Allowance, share: number, waiting = Infinity): boolean => {
  const { max, used, usedLately } = allowance;
  return used >= max || (usedLately >= max * share && used + waiting > max);
};
