import { type RenewAnswer, renewLeases } from "../../queries/claim/renew-leases.js";
import { after, monotonicMs } from "../../time/clock.js";
import { createRetryPause } from "../../time/retry-pause.js";
import { createSuspensionCheck } from "../../time/watch-suspensions.js";
import type { WorkerContext } from "../context.js";
import type { HeldJob } from "./held-job.js";
import type { Holdings } from "./holdings.js";

/**
 * Invariant: a handler runs under a lease that the server, too, holds valid;
 * where that cannot be known any more, it is told to end before anybody else may start.
 *
 * If this worker dies, its leases run out, and other workers recover its jobs: `queries/claim/scan.ts`.
 *
 * The local deadline counts from before the claim or renewal was sent, so it
 * is never later than the server's. It only ends handlers: whether their outcome
 * still counts, the lease version decides.
 *
 * While a machine is suspended, its monotonic clock stands still and the server's
 * goes on. The date tells afterwards: if it has jumped ahead, the server is asked at once.
 */

/** How often held jobs are looked at, in milliseconds. */
const TICK_MS = 50;
/** A lease is renewed once this share of it has passed. */
const RENEW_SHARE = 1 / 3;
/** What is renewed anyhow takes along what has passed this share. */
const JOIN_SHARE = 1 / 6;
/** After renewals that errored. */
const PAUSE = { firstMs: 2 * TICK_MS, maxMs: 1_000 };
/** The most leases in one statement; those that are nearest to their end go first. */
const MAX_RENEWALS = 1_000;
/** The date may jump ahead of the monotonic clock by so much, in milliseconds: less is no risk to any lease. */
const HARMLESS_JUMP_MS = 500;
/** A turn of the event loop that is this late is worth an event. */
const BLOCKED_MS = 1_000;

export interface LeaseKeeper {
  /** Jobs have been claimed: looks at them from now on. */
  watch(): void;
  stop(): void;
}

/** Creates the keeper of a worker's leases. It is no duty: it has to tick while the worker stops, and while a renewal hangs. */
export function createLeaseKeeper(
  context: WorkerContext,
  holdings: Pick<Holdings, "isEmpty" | "expire" | "timeOut" | "cancel" | "freeUp">,
  sendRenewal = renewLeases(context.tables),
): LeaseKeeper {
  const { emit } = context;
  const { renewal } = context.connections;
  const wasSuspended = createSuspensionCheck(HARMLESS_JUMP_MS);
  let callOff: (() => void) | undefined;
  let isStopped = false;
  let isRenewing = false;
  const pause = createRetryPause(PAUSE);
  let dueMs = 0;
  let jumpedAtMs = Number.NEGATIVE_INFINITY;

  const compareClocks = (): void => {
    if (!wasSuspended()) return;
    jumpedAtMs = monotonicMs();
    // The connection may be dead, and nobody would know.
    renewal.renew();
  };

  /** Whether its lease may have run out while the machine was suspended. Somebody may as well have set the date: only the server knows. */
  const isInDoubt = ({ phase, leasedAtMs }: HeldJob): boolean =>
    phase !== "ending" && leasedAtMs < jumpedAtMs;

  /** Ends what has run out of time; tells how much of its lease is used up. */
  const inspect = (held: HeldJob, nowMs: number): number => {
    const { leaseMs, timeoutMs } = held.definition;
    const ageMs = nowMs - held.leasedAtMs;
    if (ageMs >= leaseMs && needsLease(held)) holdings.expire(held, "deadline");
    else if (held.phase === "running" && nowMs - held.startedAtMs >= (timeoutMs ?? Infinity))
      holdings.timeOut(held);
    return ageMs / leaseMs;
  };

  const arm = (): void => {
    dueMs = monotonicMs() + TICK_MS;
    callOff = after(TICK_MS, tick);
  };

  const tick = (): void => {
    const lateMs = monotonicMs() - dueMs;
    if (lateMs > BLOCKED_MS) emit?.({ type: "event_loop.blocked", blockedMs: Math.round(lateMs) });
    callOff = undefined;
    if (isStopped || holdings.isEmpty()) return;
    compareClocks();
    arm();
    // After a blocked event loop timers come first; answers to renewals may have arrived and not been read.
    if (lateMs > TICK_MS) setImmediate(check);
    else check();
  };

  const check = (): void => {
    if (isStopped) return;
    const nowMs = monotonicMs();
    const checked = [...context.held.all()].map((held) => ({ held, share: inspect(held, nowMs) }));
    holdings.freeUp(nowMs);
    // No renewal brings back what has run out.
    const used = checked.filter(
      ({ held, share }) => needsLease(held) && !held.hasLostLease && share < 1,
    );
    const isDue = used.some(({ held, share }) => share >= RENEW_SHARE || isInDoubt(held));
    if (!isDue || isRenewing || nowMs < pause.untilMs()) return;
    const ageing = used
      .filter(({ held, share }) => share >= JOIN_SHARE || isInDoubt(held))
      .toSorted((a, b) => b.share - a.share)
      .slice(0, MAX_RENEWALS);
    void renew(ageing.map(({ held }) => held));
  };

  const renew = async (ageing: readonly HeldJob[]): Promise<void> => {
    isRenewing = true;
    let goesOn = false;
    const sentAtMs = monotonicMs();
    try {
      const answers = await sendRenewal(
        renewal,
        ageing.map(({ job, definition }) => ({
          id: job.id,
          leaseVersion: job.leaseVersion,
          claimedUs: job.claimedUs,
          leaseMs: definition.leaseMs,
        })),
      );
      pause.succeeded();
      for (const held of ageing) apply(held, answers.get(held.job.id), sentAtMs);
      const busy = [...answers.values()].filter((answer) => answer === "busy").length;
      // There may be more than one statement takes, and some of them cannot wait for a tick each.
      goesOn = ageing.length === MAX_RENEWALS && busy < ageing.length;
      emit?.({ type: "leases.renewed", count: ageing.length - busy, busy });
    } catch (error) {
      context.report("renew", error, pause.errored());
    } finally {
      isRenewing = false;
      if (goesOn) setImmediate(check);
    }
  };

  const apply = (held: HeldJob, answer: RenewAnswer | undefined, sentAtMs: number): void => {
    if (held.phase === "over") return;
    switch (answer) {
      case undefined:
        held.leasedAtMs = sentAtMs;
        return;
      case "cancelled":
        held.leasedAtMs = sentAtMs;
        return holdings.cancel(held);
      case "busy":
        return;
      case "lost":
        // What is being settled, or has just been committed, ends its own lease.
        if (held.phase !== "ending" && held.commit === "none") holdings.expire(held, "renewal");
        return;
    }
  };

  return {
    watch() {
      if (callOff !== undefined || isStopped) return;
      // What was claimed before a jump may come in after it.
      compareClocks();
      arm();
    },
    stop() {
      isStopped = true;
      callOff?.();
    },
  };
}

/** Its own commit has ended the job: the handler may go on, and nobody else starts it. */
const needsLease = ({ commit }: HeldJob): boolean => commit !== "committed";
