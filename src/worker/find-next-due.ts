import { isPermissionDenied } from "../db/errors/sql-errors.js";
import type { Executor } from "../db/executor.js";
import { pgTextArray, statementByShape } from "../db/statements/statement.js";
import type { TableNames } from "../db/table-names.js";
import { usesCustomOrdering } from "../define/order-rules.js";
import type { WorkerContext, WorkerSetup } from "../engine/context.js";
import {
  type NextDue,
  type NextDueFragment,
  type NextDueRow,
  nextDueSql,
  toNextDue,
} from "../engine/next-due.js";
import { type NamesWithDeadline, nextDeadlineSql } from "../features/deadlines/sql.js";
import { namesWithDeadlines } from "../features/deadlines/worker.js";
import { type CancelsRunningNames, pendingCancelCheck } from "../features/debounce/outdated-sql.js";
import { getCancelsRunningNames } from "../features/debounce/worker.js";
import { hasFollowUpWorkSql } from "../features/follow-ups/cancelled-sql.js";
import { namesWithWhenCancelled } from "../features/follow-ups/worker.js";
import type { IdleModeQueries } from "../features/idle-mode/worker.js";
import { LEGACY_ROWS_DUE_FRAGMENT } from "../features/legacy-rows/sql.js";
import { type ClaimLimit, toClaimLimits } from "../features/limits/claim-limit.js";
import { KEY_LIMITS_DUE_FRAGMENT, limitsDueFragment } from "../features/limits/due-sql.js";
import { orderingDueFragment, UNBLOCK_TASK } from "../features/ordering/sql.js";
import {
  createMissingDueTimeCheck,
  createNextOccurrenceQuery,
  nextScheduleDueSql,
  type SchedulePatterns,
  userSchedulesDueFragment,
} from "../features/schedules/sql.js";
import { jobsToWakeSql } from "../features/steps/sql/wake.js";
import { badPayloadRetryAtSql } from "../features/unreadable/sql.js";

export interface ServedJobs {
  readonly queues: readonly string[];
  readonly names: readonly string[];
}

/** The worker settings needed to query when the worker next has work. */
export interface NextDueOptions extends ServedJobs {
  /** The limits of the worker's queues, including per-key limits. */
  readonly limits: readonly ClaimLimit[];
  readonly usesKeyHoldOrSequence: boolean;
  /** Whether the app defines messages that jobs can wait for. */
  readonly hasMessages: boolean;
  /** The names of job definitions that have the `whenCancelled` option. @default none */
  readonly namesWithCancelHook?: readonly string[];
  /** Job names for which enqueueing a replacement cancels the running job. @default none */
  readonly cancelsRunningNames?: CancelsRunningNames;
  /** The names of jobs that have a deadline, by its kind. @default none */
  readonly namesWithDeadline?: readonly NamesWithDeadline[];
  /**
   * An unreadable job is not due for a while if all of these workers have tried it. With an empty
   * list, that is every such job. @default none is skipped
   */
  readonly unreadableTo?: () => readonly string[];
  /**
   * The schedules. If there are none, the schedules table is not read, since the role may lack
   * access to it.
   */
  readonly schedules?: SchedulePatterns | undefined;
  /** The job names whose user schedules a scheduler runs, as with `userSchedules: true`. */
  readonly userScheduleJobs?: readonly string[] | undefined;
  /** What else to read in the same statement. */
  readonly extraFragments?: readonly NextDueFragment[];
}

export const toNextDueOptions = (
  { jobs, limits, messages }: Pick<WorkerSetup, "jobs" | "limits" | "messages">,
  { queues, names }: ServedJobs,
): NextDueOptions => ({
  queues,
  names,
  limits: toClaimLimits(limits, queues),
  usesKeyHoldOrSequence: usesCustomOrdering(jobs),
  hasMessages: Object.keys(messages).length > 0,
  namesWithCancelHook: namesWithWhenCancelled(jobs, names),
  cancelsRunningNames: getCancelsRunningNames(jobs, names),
  namesWithDeadline: namesWithDeadlines(jobs, names),
});

/**
 * How thoroughly to search for jobs that can be unblocked or woken. `full` reads every ordering key
 * with blocked jobs and every step that waits for child jobs. `quick` reads only the first few.
 */
export type DueQueryDepth = "quick" | "full";

type NextDueQuery = (
  executor: Executor,
  mode: DueQueryDepth,
  names?: readonly string[],
) => Promise<NextDue>;

const QUICK_CHECK_MAX_ROWS = 50;

/**
 * `withoutJit`, for a query of one row that is planned at every call. The planner would copy the
 * whole query once for a subquery around it, and again to flatten a union whose branches have the
 * same type. Those copies cost a tenth of the check.
 */
const withoutJitOrCopies = (query: string): string => `
  select null::varchar as found from (select generate_series(1, 1000000000000000) where (select false)) as nothing
  union all (${query})
  limit 1`;

/**
 * The SQL fragments of the query for when a worker next has work. Anything that can delay a job, or
 * that makes jobs runnable in a background task, needs an entry here.
 */
export const nextDueSqlFragments = (options: NextDueOptions): readonly NextDueFragment[] => [
  limitsDueFragment(options.limits),
  KEY_LIMITS_DUE_FRAGMENT,
  badPayloadRetryAtSql(options.unreadableTo),
  orderingDueFragment(options.usesKeyHoldOrSequence),
  pendingCancelCheck(options.cancelsRunningNames ?? {}, UNBLOCK_TASK),
  jobsToWakeSql(options.hasMessages),
  hasFollowUpWorkSql(options.namesWithCancelHook ?? []),
  ...(options.namesWithDeadline ?? []).map(nextDeadlineSql),
  LEGACY_ROWS_DUE_FRAGMENT,
  nextScheduleDueSql(options.schedules ?? {}, options.userScheduleJobs),
  ...(options.extraFragments ?? []),
];

/**
 * Creates the query for when a worker next has work. It takes no locks. Drains and idle workers
 * stop polling based on its result, so it must cover everything that polling would find:
 *
 * - Jobs that are due, have no live lease, and are not delayed by a limit or throttle.
 * - Ordering keys whose next job must be unblocked, or whose first job a newer one replaces.
 * - Jobs whose wait for other jobs is over, and undelivered messages.
 * - Cancelled jobs whose `whenCancelled` job has not been enqueued.
 * - Jobs that have missed a deadline, even in a paused queue.
 * - Rows that are still in the format of version 0.2.0.
 * - Schedules.
 *
 * Otherwise it ignores paused queues, names and schedules, and rows to be pruned. The returned time
 * may be too early if another app has many delayed jobs, but it is never too late.
 */
export function createNextDueQuery(
  tables: TableNames,
  options: NextDueOptions,
  fragments: readonly NextDueFragment[] = nextDueSqlFragments(options),
  statementName = "find_next_due",
): NextDueQuery {
  // The statement is built for each worker, because its SQL depends on the worker's options.
  const find = statementByShape<readonly string[]>(
    (included) => [statementName, ...included].join("_"),
    (included) => withoutJitOrCopies(nextDueSql(fragments, included)),
    "find_next_due",
  );
  const queues = pgTextArray(options.queues);
  const isDueTimeMissing = createMissingDueTimeCheck(options.schedules ?? {});
  let lastNeeds: readonly string[] = [];
  return async (executor, mode, names = options.names) => {
    const maxRows = mode === "quick" ? QUICK_CHECK_MAX_ROWS : null;
    const values = Object.assign({ queues }, ...fragments.map((fragment) => fragment.values));
    const included = new Set(lastNeeds);
    // Each repeat includes more fragments, so this ends even if the data keeps changing.
    for (;;) {
      const rows = await executor.run(
        find(tables, [...included].sort(), { ...values, names: pgTextArray(names), maxRows }),
      );
      const row: NextDueRow = JSON.parse(String(rows[0]?.["found"]));
      lastNeeds = row.needs;
      if (row.needs.every((name) => included.has(name)))
        return toNextDue(row, fragments, isDueTimeMissing);
      for (const name of row.needs) included.add(name);
    }
  };
}

/**
 * Like {@link createNextDueQuery}, for a worker that runs user schedules in a background task. If the
 * role may not read them, they are left out from then on. Asking first would cost every cold drain
 * a round trip.
 */
export function createNextDueQueryWithUserSchedules(
  tables: TableNames,
  options: NextDueOptions,
): NextDueQuery {
  const fragments = nextDueSqlFragments(options);
  // Both may be prepared on one connection, so their names must differ.
  const without = createNextDueQuery(tables, options, fragments, "find_next_due_narrow");
  let find = createNextDueQuery(tables, options, [
    ...fragments,
    userSchedulesDueFragment(tables, options.names),
  ]);
  return (...args) => {
    if (find === without) return without(...args);
    return find(...args).catch(async (error: unknown) => {
      if (!isPermissionDenied(error)) throw error;
      // This rejects too if the error was about another table.
      const nextDue = await without(...args);
      find = without;
      return nextDue;
    });
  };
}

/**
 * Creates the queries that tell an idle worker how long it may stop polling: until its next job is
 * due, or until a schedule (possibly in another process) enqueues one.
 */
export function createIdleModeQueries(context: WorkerContext): IdleModeQueries {
  const { tables, names, settings } = context;
  const create = context.userScheduleQueue
    ? createNextDueQueryWithUserSchedules
    : createNextDueQuery;
  const findDue = create(tables, {
    ...toNextDueOptions(context, { queues: settings.queues, names }),
    unreadableTo: () => [context.workerId],
  });
  return {
    nextDue: (executor) => findDue(executor, "full"),
    nextScheduleInMs: createNextOccurrenceQuery(tables, names),
  };
}
