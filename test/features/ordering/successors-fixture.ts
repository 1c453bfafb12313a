import type { Executor } from "../../../src/db/executor.js";
import { runFragments } from "../../../src/db/statements/compose.js";
import { tableNames } from "../../../src/db/table-names.js";
import { buildClaimFragment } from "../../../src/engine/claim/loop.js";
import type { ClaimRequest } from "../../../src/engine/claim/request.js";
import { type ClaimedJob, parseClaimResult } from "../../../src/engine/claim/result.js";
import { buildSettleFragment, type SettleItem } from "../../../src/engine/settle/sql.js";
import {
  type ResultWithSuccessors,
  withNextOrderedJobs,
} from "../../../src/features/ordering/successors.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";

const tables = tableNames();

/** Builds the settle item for a done job whose ordering key passes to the next job. */
export const doneItem = (
  job: ClaimedJob,
  kind: "complete" | "remove" = "complete",
): SettleItem => ({
  id: job.id,
  leaseVersion: job.leaseVersion,
  claimedUs: job.claimedUs,
  settlement: { kind },
  recordsIdempotencyKey: false,
  freedOrderingKey:
    job.orderingKey === null ? undefined : { queue: job.queue, key: job.orderingKey },
});

/** Settles jobs and claims their successors in one statement, as a worker does. */
export async function settleAndClaim(
  executor: Executor,
  items: readonly SettleItem[],
  request: ClaimRequest,
  hasRules = false,
): Promise<ResultWithSuccessors> {
  const getRows = await runFragments(executor, tables, [
    buildSettleFragment(items, FEATURE_SQL, null),
    buildClaimFragment(withNextOrderedJobs(request, items, hasRules), tables),
  ]);
  return parseClaimResult(getRows(), request);
}
