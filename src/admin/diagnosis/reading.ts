/** The evidence of the fuller reading, which `doctor`, `status` and the overview share. */
import { drizzleExecutor } from "../../db/executor.js";
import { findHiddenRows, type RowSecurityReport } from "../../db/grants/row-security.js";
import type { StoredHold } from "../../features/limits/overrides-sql.js";
import type { HeldUpKey } from "../../features/ordering/admin.js";
import { type CountOptions, type QueueCounts, readQueueCounts } from "../report/queue-counts.js";
import {
  describeUnregisteredWorkers,
  findJobsWithoutWorker,
  readUnregisteredRuns,
} from "../report/worker-coverage.js";
import type { AdminScope } from "../scope.js";
import type { JobCounts } from "../sql/count-jobs.js";
import type { StoredWorker } from "../sql/queue-controls.js";
import { type CheapReading, DEFAULT_RULES, findAlarms } from "./find-alarms.js";
import type { ProblemRules } from "./incident.js";

/** It holds no permissions, so that viewers and operators can share it. */
export interface Reading extends CheapReading, QueueCounts {
  readonly rules: ProblemRules;
  readonly workers: readonly StoredWorker[];
  /** Whether a worker is registered, or jobs show that one is active. */
  readonly hasWorkers: boolean;
  /** Set if no worker is registered, but jobs have run lately. */
  readonly workerNote: string | undefined;
  /** The elements of `counts` that have no worker. */
  readonly unserved: readonly JobCounts[];
  readonly throttles: readonly StoredHold[];
  readonly blockedKeys: readonly HeldUpKey[];
  readonly hiddenRows: RowSecurityReport | undefined;
}

/** Runs its statements in turn, so that it needs only one connection. */
export async function readQueues(
  { admin, db, tables }: AdminScope,
  options: CountOptions,
  rules: ProblemRules = DEFAULT_RULES,
): Promise<Reading> {
  const executor = drizzleExecutor(db);
  const cheap = await findAlarms(executor, tables, rules, "operator");
  const workers = await admin.listWorkers(db);
  const counted = await readQueueCounts(executor, tables, options);
  const { counts } = counted;
  const unregisteredRuns = await readUnregisteredRuns(executor, tables, { counts, workers });
  const evidence = { now: cheap.now, counts, workers, unregisteredRuns };
  const hasLiveWorker = workers.some(({ isAlive }) => isAlive);
  const workerNote = hasLiveWorker ? undefined : describeUnregisteredWorkers(evidence);
  const hasBlockedKeys =
    counts.some(({ blocked }) => blocked > 0) ||
    cheap.incidents.some(({ cause }) => cause === "key_held");
  return {
    ...cheap,
    ...counted,
    rules,
    workers,
    hasWorkers: hasLiveWorker || workerNote !== undefined,
    workerNote,
    unserved: findJobsWithoutWorker(evidence),
    throttles: await admin.listThrottles(db),
    blockedKeys: hasBlockedKeys ? await admin.listBlockedKeys(db) : [],
    hiddenRows: await findHiddenRows(executor, tables),
  };
}
