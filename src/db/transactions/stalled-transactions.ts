/**
 * Terminates this library's transactions whose client has gone silent in the middle of a statement,
 * where no timeout of the server applies (ADR 0070).
 *
 * Invariant: a backend is terminated only if it holds our marker lock, its statement is older than
 * the limit in that lock, and an earlier check found it waiting for its client at the same point.
 */

import { eventError } from "../../base/event-error.js";
import type { Emit } from "../../base/events.js";
import { monotonicMs } from "../../base/time.js";
import { withLoginRoleSql } from "../connections/lost-response.js";
import { isPermissionDenied } from "../errors/sql-errors.js";
import type { Executor } from "../executor.js";
import { serverStatement } from "../statements/statement.js";
import { MARKER_LOCK_CLASS } from "./transaction-settings.js";

/** Identifies the check in `statement.errored` events. */
export const STALL_CHECK = "find_stalled_transactions";

/** How long a backend must be seen without progress, however old its statement is. */
const MIN_OBSERVED_MS = 1_000;

/** `progress` differs for each transaction, each statement, and each chunk of a COPY. */
const waitingForClientSql = (pid: string): string => `
  select pid, date_part('epoch', clock_timestamp() - state_change) * 1000::float8 as stalled_ms,
    concat_ws(' ', pid, extract(epoch from xact_start), extract(epoch from state_change), wait_event, (
      select bytes_processed from pg_catalog.pg_stat_progress_copy as copy where copy.pid = backend.pid
    )) as progress
  from pg_catalog.pg_stat_get_activity(${withLoginRoleSql(pid)}) as backend
  where datid = (select oid from pg_catalog.pg_database where datname = current_database())
    and (wait_event = 'ClientRead' and state = 'active' or wait_event = 'ClientWrite' and state <> 'idle')
    and xact_start is not null and state_change < clock_timestamp() - interval '100 ms'`;

const FIND_STALLED = serverStatement(
  STALL_CHECK,
  `
  with waiting as materialized (${waitingForClientSql("null::int")}
  ),
  marker as materialized (
    select pid, max(objid::bigint) as limit_ms from pg_catalog.pg_locks
    where locktype = 'advisory' and classid = ${MARKER_LOCK_CLASS}::oid and objsubid = 2 and mode = 'ShareLock'
      -- Reading pg_locks briefly blocks the lock manager, so a healthy server is spared that.
      and exists (select from waiting)
    group by pid
  )
  select pid, progress, stalled_ms as stalled, limit_ms::float8 - stalled_ms as remaining
  from waiting join marker using (pid)`,
);

const TERMINATE_STALLED_TRANSACTION = serverStatement(
  "terminate_stalled_transaction",
  `
  select pg_catalog.pg_terminate_backend(pid) as terminated
  from (${waitingForClientSql("$pid::int")}
  ) as waiting
  where progress = $progress::text`,
);

interface Stall {
  readonly pid: number;
  readonly progress: string;
  readonly stalledMs: number;
  readonly isPastLimit: boolean;
  /** When to terminate the backend, on the monotonic clock. Infinity once that has been tried. */
  dueAtMs: number;
}

export interface StallMonitor {
  /**
   * Terminates the transactions that are due. If the role may not read the server's activity, it
   * throws once and then does nothing.
   *
   * @returns The delay until the next one is due, in milliseconds, or Infinity.
   */
  readonly check: () => Promise<number>;
  /** Whether a transaction is past its limit, and only awaits the second check. */
  readonly isConfirming: () => boolean;
}

/** @param executor Must run each statement in a transaction of its own. */
export function createStallMonitor(executor: Executor, emit: Emit): StallMonitor {
  let stalls: readonly Stall[] = [];
  let isForbidden = false;

  const find = async (): Promise<Stall[]> => {
    const rows = await executor.run(FIND_STALLED()).catch((error: unknown) => {
      isForbidden = isPermissionDenied(error);
      stalls = [];
      throw error;
    });
    return rows.map(({ pid, progress, stalled, remaining }) => ({
      pid: Number(pid),
      progress: String(progress),
      stalledMs: Math.round(Number(stalled)),
      isPastLimit: Number(remaining) <= 0,
      dueAtMs:
        stalls.find((known) => known.progress === progress)?.dueAtMs ??
        monotonicMs() + Math.max(Number(remaining), MIN_OBSERVED_MS),
    }));
  };

  const terminate = async (stall: Stall): Promise<void> => {
    const { pid, progress, stalledMs } = stall;
    try {
      const [row] = await executor.run(TERMINATE_STALLED_TRANSACTION({ pid, progress }));
      if (row?.["terminated"] === true) emit?.({ type: "transaction.terminated", pid, stalledMs });
    } catch (error) {
      if (!isPermissionDenied(error)) throw error;
      emit?.({ type: "transaction.stuck", pid, stalledMs, error: eventError(error) });
    }
    stall.dueAtMs = Infinity;
  };

  return {
    async check() {
      if (isForbidden) return Infinity;
      stalls = await find();
      for (const stall of stalls) if (stall.dueAtMs <= monotonicMs()) await terminate(stall);
      return Math.min(...stalls.map(({ dueAtMs }) => dueAtMs)) - monotonicMs();
    },
    isConfirming: () =>
      stalls.some(({ isPastLimit, dueAtMs }) => isPastLimit && dueAtMs < Infinity),
  };
}
