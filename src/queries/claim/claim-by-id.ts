import type { Executor } from "../../drizzle/executor.js";
import { hasNoLease, hasStatus, isDue, isUnblocked } from "../../row/states.js";
import { toRunning } from "../../row/transitions.js";
import type { TableNames } from "../../tables/table-names.js";
import { microsecondsOf } from "../fence.js";
import { integerList, textList } from "../list-literals.js";
import { readSaid } from "../said.js";
import { template } from "../template.js";
import { HAS_NO_LIMIT_KEY, leaseEndFrom } from "./claim-parts.js";
import { type ClaimRequest, PAUSED } from "./claim-request.js";
import { type ClaimAnswer, claimedRow, readClaimedJobs } from "./claimed-row.js";

/** This statement looks up only the jobs themselves. On an idle server nothing is in a cache, and each further part costs time (ADR 0007). */
const text = `
update only {jobs} as job
set ${toRunning(leaseEndFrom("$leases::text::jsonb"))}
-- A row that somebody has changed meanwhile has another ctid, and is left to the next claim.
where ctid = any(array(
  select ctid from only {jobs}
  -- "queued", not "finished_at is null": otherwise a query plan that was made on an empty table may look through the index of open jobs.
  where id = any($ids::text::bigint[]) and ${hasStatus("queued")} and ${isUnblocked()} and ${HAS_NO_LIMIT_KEY}
    and queue = any($queues::text::text[]) and name = any($names::text::text[])
    and ${isDue()} and ${hasNoLease()}
    and attempts < max_attempts and expired_leases < 2
    and queue not in (${PAUSED})
  for no key update skip locked
))
returning ${claimedRow("null::jsonb")}, ${microsecondsOf("started_at")}::text as claimed_us`;

/** The parts of an answer that a claim by ids does not look for. */
const UNKNOWN: Omit<ClaimAnswer, "jobs"> = {
  ended: [],
  nowUs: 0,
  tookMs: 0,
  nextDueUs: null,
  hasScanned: false,
  isFull: false,
  passedOver: undefined,
  leavesDue: false,
  paused: undefined,
};

/**
 * Claims the jobs that a notification has named, as fast as possible. The answer tells neither
 * the time nor of other jobs, so another claim has to follow.
 */
export function claimById(
  tables: TableNames,
): (executor: Executor, request: ClaimRequest) => Promise<() => ClaimAnswer> {
  const prepared = template("claim_by_id", text, tables);
  return async (executor, { ids, pairs, names, workerId, leaseMs, leaseMsByName }) => {
    const statement = prepared.bind({
      ids: integerList(ids),
      queues: textList([...new Set(pairs.map(({ queue }) => queue))]),
      names: textList(names),
      worker: workerId,
      lease_ms: leaseMs,
      leases: JSON.stringify(leaseMsByName),
    });
    const rows = await executor.run(statement);
    return () => ({
      ...UNKNOWN,
      jobs: readClaimedJobs(readSaid(rows), Number(rows[0]?.["claimed_us"])),
    });
  };
}
