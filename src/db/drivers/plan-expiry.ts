/**
 * Decides how long the app's connections keep the plans of our prepared statements (ADR 0064).
 *
 * A plan made for a nearly empty table is a sequential scan, and the server would keep it as the
 * table grows. We cannot disable such scans on the app's connections. So plans expire once a
 * statement has become slow, or has run so often that planning costs little.
 */
import { awaitAtMost, monotonicMs } from "../../base/time.js";
import { errorCode } from "../../errors.js";
import type { Executor, Row, Statement } from "../executor.js";
import { serverStatement } from "../statements/statement.js";

/** Not every run of a stale plan is slow: the enqueue of a duplicate reads fewer tables. */
const SLOWDOWN = { byMs: 3, inRuns: 4, ofLast: 8 } as const;
/** PostgreSQL plans each of these first runs, so they are slow but not stale. */
const PLANNED_RUNS = 6;
const MAX_RUNS = 100;
/** Bounds the cost of false alarms. */
const MIN_AGE_MS = 3_000;

/** Whether the last runs of each SQL text were slow, on all backends of a connection or pool. */
export type RecentRuns = Map<string, readonly boolean[]>;

interface BackendPlans {
  readonly madeAtMs: number;
  readonly runs: Map<string, { readonly count: number; readonly fastestMs: number }>;
  recent?: RecentRuns;
  mayBeStale: boolean;
}

/** By PID. Two servers with the same PID take turns. */
const plansByBackend = new Map<number, BackendPlans>();
const MAX_TRACKED_BACKENDS = 1_000;

export function recordPlanRun(recent: RecentRuns, backend: number, text: string, ms: number): void {
  const plans = plansByBackend.get(backend);
  if (plans === undefined || plans.mayBeStale) return;
  const { count, fastestMs } = plans.runs.get(text) ?? { count: 0, fastestMs: ms };
  plans.runs.set(text, { count: count + 1, fastestMs: Math.min(fastestMs, ms) });
  plans.recent = recent;
  plans.mayBeStale = count + 1 >= MAX_RUNS;
  if (count < PLANNED_RUNS) return;
  const last = [...(recent.get(text) ?? []), ms > fastestMs + SLOWDOWN.byMs].slice(
    -SLOWDOWN.ofLast,
  );
  recent.set(text, last);
  if (last.filter(Boolean).length < SLOWDOWN.inRuns) return;
  recent.clear();
  for (const each of plansByBackend.values()) each.mayBeStale ||= each.recent === recent;
}

/** Returns whether the caller must renew a backend's plans, or undefined for a new backend. */
export function expirePlans(backend: number): boolean | undefined {
  const plans = plansByBackend.get(backend);
  const nowMs = monotonicMs();
  if (plans && (!plans.mayBeStale || nowMs < plans.madeAtMs + MIN_AGE_MS)) return false;
  if (plansByBackend.size >= MAX_TRACKED_BACKENDS) plansByBackend.clear();
  plansByBackend.set(backend, { madeAtMs: nowMs, runs: new Map(), mayBeStale: false });
  return plans?.mayBeStale;
}

const DISCARD_PLANS: Statement = serverStatement("discard_plans", "discard plans")();

/** Errors that mean that the app has aborted or ended its transaction without awaiting us. */
const ENDED_TRANSACTION_CODES = /^(25P02|UNSAFE_TRANSACTION|TRANSACTION_ROLLED_BACK)$/;

/** postgres.js 3.4 neither sends nor rejects a statement that is queued behind the app's ROLLBACK. */
const DISCARD_WAIT_MS = 1_000;

/**
 * Makes the backend that returned `row` plan its prepared statements again, if they may be stale.
 * This replaces closing them, which postgres.js does not offer and a pooler does not pass on.
 *
 * @param executor Runs in the same transaction as the statement that returned `row`.
 */
export async function discardOldPlans(
  executor: Executor,
  row: Row,
  mayBePooled: boolean,
): Promise<void> {
  // Behind a pooler, a backend that is new to us may have the plans of an earlier client.
  if (!(expirePlans(Number(row["backend"])) ?? mayBePooled)) return;
  await awaitAtMost(DISCARD_WAIT_MS, executor.run(DISCARD_PLANS)).catch((error: unknown) => {
    if (!ENDED_TRANSACTION_CODES.test(String(errorCode(Object(error).cause)))) throw error;
  });
}
