import type { QueueEvent } from "../../base/events.js";
import { createWakeableTimer, monotonicMs, withJitter } from "../../base/time.js";
import { isBrokenTriggerError, isDataError, sqlState } from "../../db/errors/sql-errors.js";
import type { Executor } from "../../db/executor.js";
import { findHiddenRows } from "../../db/grants/row-security.js";
import { applyStorageSettings } from "../../row/storage.js";
import { JOB_OUTCOMES } from "../../row/types.js";
import type { BackgroundTask } from "../background-tasks.js";
import type { WorkerContext, WorkerFeature } from "../context.js";
import type { FeatureSql } from "../settle/sql.js";
import { watchUnservedQueues } from "../unserved-queues.js";
import { createDeletedKeysPass } from "./deleted-keys.js";
import { createJobsPass } from "./jobs-pass.js";
import {
  createPrunePass,
  type PrunePass,
  type Pruner,
  RESCAN_INTERVAL_MS,
  type StartTurn,
} from "./prune-pass.js";
import { withServerTime } from "./server-time.js";
import {
  type ExpiredRowQueries,
  expiredJobs,
  expiredProcessedKeys,
  findUnreferencedJobs,
} from "./sql.js";

const PRUNE_INTERVAL_MS = 60_000;
/** How long one kind of row is pruned before the others get their turn. */
const TURN_MS = 5_000;
/** The first run is delayed by a random 0.1 to 1 s, so that workers do not all prune at once. */
const FIRST_PRUNE_DELAY_MS = 100;

/**
 * Creates the background task that prunes expired rows once a minute. It also checks row-level
 * security, looks for unserved queues and, once, sets the storage parameters of the jobs table.
 */
export function createMaintenanceTask(
  context: WorkerContext,
  features: readonly WorkerFeature[],
  featureSql: FeatureSql,
): BackgroundTask {
  const { tables, connections, retentionPolicy, reportError, emit } = context;
  const { keepJobsMs, keepsJournal } = context.settings.retention;
  const connection = withServerTime(
    connections.hasSecondConnection ? connections.listen : connections.main,
    monotonicMs,
  );
  /** With `letDatabaseSleep`, all tables are pruned in one burst, not spread over a minute. */
  const runsAllPasses = context.settings.idleModePollMs !== undefined;
  /** Used to pause between batches of deletes. A shutdown can interrupt the pause. */
  const timer = createWakeableTimer();
  const { isStopping } = context.tasks;

  let hasBacklog = false;
  const startTurn: StartTurn = () => {
    const endMs = monotonicMs() + TURN_MS;
    return () => {
      const isOver = monotonicMs() >= endMs;
      hasBacklog ||= isOver;
      return isOver || isStopping();
    };
  };

  const filterUnreferenced = (ids: readonly number[]): Promise<readonly number[]> =>
    findUnreferencedJobs(connection, tables, ids).catch((error: unknown) => {
      // The role may not be allowed to read the app's tables that reference jobs. In that case,
      // attempt the delete without checking for references.
      if (!isPermanentError(error)) throw error;
      return ids;
    });

  const createPass = (
    rows: ExpiredRowQueries,
    event: (count: number) => QueueEvent,
    filterIds: typeof filterUnreferenced = async (ids) => ids,
  ): PrunePass =>
    createPrunePass({
      filterUnreferenced: filterIds,
      find: (after, limit) => rows.find(connection, after, limit),
      remove: (ids) => rows.remove(connection, ids),
      isRowError: isRowSpecificError,
      onUndeletableRows: (error) => reportError("prune", error, RESCAN_INTERVAL_MS),
      onPruned: (count) => emit?.(event(count)),
      isStopped: isStopping,
      startTurn,
      serverMs: connection.serverMs,
      sleep: timer.sleep,
      nowMs: monotonicMs,
    });

  /**
   * Also deletes the pruned jobs' steps and output. Uses separate statements, since a page of jobs
   * may own millions of rows. After an error, the orphan sweep finds the rest.
   */
  const withCascade = (jobs: ExpiredRowQueries, ageMs: number): ExpiredRowQueries => ({
    ...jobs,
    async remove(executor, ids) {
      const count = await jobs.remove(executor, ids);
      for (const feature of count > 0 ? features : [])
        await feature
          .afterPrune?.(pruner, ids, ageMs)
          .catch((error: unknown) => reportError("prune", error, PRUNE_INTERVAL_MS));
      return count;
    },
  });

  const pruner: Pruner = {
    connection,
    startTurn,
    rows: createPass,
    jobs: (ageMs, filter) =>
      JOB_OUTCOMES.map((outcome) =>
        createJobsPass(context, pruner, {
          outcome,
          defaultMs: ageMs[outcome],
          createPass(olderThanMs, kind) {
            const expiry = { outcome, olderThanMs, keepsJournal, kind };
            const rows = withCascade(expiredJobs(tables, featureSql, expiry, filter), olderThanMs);
            const event = (count: number): QueueEvent => ({ type: "jobs.pruned", outcome, count });
            return createPass(rows, event, filterUnreferenced);
          },
        }),
      ),
  };

  const expiredKeys = expiredProcessedKeys(tables);
  const prunePasses = [
    () => retentionPolicy.refresh(connection),
    ...pruner.jobs(keepJobsMs),
    createDeletedKeysPass(connection, tables, { ...keepJobsMs, ...retentionPolicy }, startTurn),
    // Runs regardless of the retention setting, since the app may have set expiry times itself.
    pruner.rows(expiredKeys, (count) => ({ type: "processed_keys.pruned", count })),
    ...features.flatMap((feature) => feature.createPrunePasses?.(pruner) ?? []),
  ];

  let isStorageConfigured = false;
  /**
   * Sets the storage parameters of the jobs table. After a temporary failure, for example during a
   * vacuum, it is retried a minute later.
   */
  const configureStorage = async (): Promise<void> => {
    if (isStorageConfigured) return;
    try {
      const hasSet = await applyStorageSettings(connection, tables);
      isStorageConfigured = true;
      if (hasSet) emit?.({ type: "storage.set", table: tables.jobs });
    } catch (error) {
      isStorageConfigured = isPermanentError(error);
      throw error;
    }
  };

  const passes = [
    { statement: "check row security", pass: watchRowSecurity(connection, context) },
    { statement: "check queues", pass: watchUnservedQueues(connection, context) },
    { statement: "set storage", pass: configureStorage },
    ...prunePasses.map((pass) => ({ statement: "prune", pass })),
  ];
  let passCount = 0;
  const mustContinue = (): boolean => hasBacklog && !isStopping();
  let hasWaited = false;

  const runPasses = async (count: number): Promise<void> => {
    const first = passCount % passes.length;
    passCount += count;
    hasBacklog = false;
    for (const { statement, pass } of [...passes, ...passes].slice(first, first + count))
      if (!isStopping())
        await pass().catch((error: unknown) => reportError(statement, error, PRUNE_INTERVAL_MS));
  };

  return {
    name: "prune",
    pollsForWork: true,
    isAwaitedAtShutdown: true,
    async run({ isRequested }) {
      const waitsFirst = !hasWaited && !isRequested;
      hasWaited = true;
      if (waitsFirst && context.isRestart) return PRUNE_INTERVAL_MS;
      if (waitsFirst) return withJitter(FIRST_PRUNE_DELAY_MS, 9);
      if (passCount === 0 || isRequested || runsAllPasses) await runPasses(passes.length);
      // Spread the pruning work over the interval, so that an idle worker sends no bursts of
      // queries.
      else await runPasses(1);
      while (mustContinue()) await runPasses(passes.length);
      return withJitter(runsAllPasses ? PRUNE_INTERVAL_MS : PRUNE_INTERVAL_MS / passes.length);
    },
    stop: timer.wake,
  };
}

/**
 * Errors that a retry will not fix, such as a missing privilege or an event trigger that forbids
 * DDL.
 */
const isPermanentError = (error: unknown): boolean =>
  isDataError(error) || /^(0A|42)/.test(sqlState(error) ?? "");

/**
 * Errors that specific rows may cause: an app's foreign key or trigger, or a lock or statement
 * timeout.
 */
const isRowSpecificError = (error: unknown): boolean =>
  isDataError(error) ||
  isBrokenTriggerError(error) ||
  /^(40|55P03|57014)/.test(sqlState(error) ?? "");

/**
 * Creates a check for row-level security, which could be enabled while the worker runs and would
 * silently hide jobs from it. Warns once per change.
 */
function watchRowSecurity(connection: Executor, context: WorkerContext): () => Promise<void> {
  const { tables, emit } = context;
  let lastReported: string | undefined;
  return async () => {
    const hidden = await findHiddenRows(connection, tables);
    if (hidden !== undefined && hidden.summary !== lastReported)
      emit?.({ type: "row_security.found", remedy: `${hidden.summary} ${hidden.remedy}` });
    lastReported = hidden?.summary;
  };
}
