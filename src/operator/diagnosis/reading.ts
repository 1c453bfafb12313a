/** The evidence of the fuller reading, which `doctor`, `status` and the overview share. */

import { type CheapReading, DEFAULT_RULES, findAlarms } from "../../admin/alarms/find-alarms.js";
import type { ProblemRules } from "../../admin/alarms/incident.js";
import { listWorkers, type StoredWorker } from "../../admin/controls/sql.js";
import type { JobCounts } from "../../admin/counts/count-jobs-sql.js";
import {
  describeUnregisteredWorkers,
  findJobsWithoutWorker,
  readUnregisteredRuns,
} from "../../admin/explain/worker-coverage.js";
import type { Executor } from "../../db/executor.js";
import { findHiddenRows, type RowSecurityReport } from "../../db/grants/row-security.js";
import type { TableNames } from "../../db/table-names.js";
import { findPause } from "../../feature-admin/pauses.js";
import { listThrottles, type StoredHold } from "../../features/limits/overrides-sql.js";
import { type HeldUpKey, listBlockedKeys } from "../../features/ordering/admin.js";
import { canReadTable } from "../../row/installed.js";
import { type CountOptions, type QueueCounts, readQueueCounts } from "./queue-counts.js";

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

const ALL_THROTTLES = { queue: null, limitKey: null, limit: 1_000 };
/** Later reads ask for these grants, and then find the answers known. */
const OPTIONAL_TABLES = ["limits", "workers", "activity"] as const;

/** @param executor A result of `joinReads`. */
export async function readQueues(
  executor: Executor,
  tables: TableNames,
  options: CountOptions,
  rules: ProblemRules = DEFAULT_RULES,
): Promise<Reading> {
  const [cheap, workers, counted, throttles, hiddenRows] = await Promise.all([
    findAlarms(executor, tables, rules, "operator"),
    listWorkers(executor, tables),
    readQueueCounts(executor, tables, options),
    listThrottles(executor, tables, ALL_THROTTLES),
    findHiddenRows(executor, tables),
    ...OPTIONAL_TABLES.map((table) => canReadTable(executor, tables, table)),
  ]);
  const counts = counted.counts.map((count) => ({
    ...count,
    isPaused: findPause(cheap, count) !== undefined,
  }));
  const hasBlockedKeys =
    counts.some(({ blocked }) => blocked > 0) ||
    cheap.incidents.some(({ cause }) => cause === "key_held");
  const [unregisteredRuns, blockedKeys] = await Promise.all([
    readUnregisteredRuns(executor, tables, { counts, workers }),
    hasBlockedKeys ? listBlockedKeys(executor, tables) : [],
  ]);
  const evidence = { now: cheap.now, counts, workers, unregisteredRuns };
  const hasLiveWorker = workers.some(({ isAlive }) => isAlive);
  const workerNote = hasLiveWorker ? undefined : describeUnregisteredWorkers(evidence);
  return {
    ...cheap,
    ...counted,
    counts,
    rules,
    workers,
    hasWorkers: hasLiveWorker || workerNote !== undefined,
    workerNote,
    unserved: findJobsWithoutWorker(evidence),
    throttles,
    blockedKeys,
    hiddenRows,
  };
}
