/** `admin.listProblems`: its types and options. */

import { type Duration, readDuration } from "../../base/duration.js";
import { assertKnownOptions, invalidOption, isObject } from "../../base/options.js";
import { readWithTimeout } from "../../db/connections/timed-reads.js";
import { type Executor, isTransaction, type PgExecutor } from "../../db/executor.js";
import { assertRowsVisible, findHiddenRows } from "../../db/grants/row-security.js";
import type { TableNames } from "../../db/table-names.js";
import { hasClaimLimit } from "../../define/queue-limits.js";
import { QueueError } from "../../errors.js";
import { type AdminQueueConfig, toExecutor } from "../../feature-admin/arguments.js";
import { DEFAULT_RULES, findAlarms, listAlarmTables } from "./find-alarms.js";
import type { Cause, Incident, ProblemRules } from "./incident.js";
import { describeForTerminal } from "./terminal-text.js";

/** A reason why work has stopped. It contains no payload, key, tenant or error text. */
export interface Problem {
  /**
   * - `late`: a queue has a job that no worker has taken in time, or that `finishWithinByQueue`
   *   expects to have finished.
   * - `paused`: a queue or job name has been paused for too long.
   * - `blocked`: a failed job blocks its ordering key.
   * - `schedule`: a schedule has not enqueued its job in time.
   * - `failing`: every recent attempt of a job name has failed, its workers keep dying, or the
   *   latest job of an infrequent schedule has failed.
   */
  readonly kind: "late" | "paused" | "blocked" | "schedule" | "failing";
  /** Omitted for the kind `schedule`, and for a paused job name. */
  readonly queue?: string;
  /** Omitted for a paused queue, and for an overdue schedule in code. */
  readonly jobName?: string;
  /** The name of a schedule in code. */
  readonly schedule?: string;
  /** One line for the operator: what is wrong, and what to do next. Its wording may change. */
  readonly text: string;
}

/** The options of `listProblems`. */
export interface ProblemOptions {
  /**
   * How long a job may wait for a worker, and a schedule for a scheduler. With drains, allow for
   * `maxDuration` and a missed call. @default 15 minutes
   */
  readonly lateAfter?: Duration | undefined;
  /**
   * Replaces `lateAfter` for the jobs of these queues. Raise it if a queue's limit, or the throttle
   * of a limit key, can keep all its jobs from finishing for longer. @default none
   */
  readonly lateAfterByQueue?: Readonly<Record<string, Duration>> | undefined;
  /**
   * The longest that a job of these queues may stay unfinished once it is due. Everything counts:
   * waits for a worker, a limit, a throttle or a pause, and runs, retries and snoozes. So choose a
   * time that exceeds the queue's retries. A delay, a debounce, a requeue or a function's sleep
   * starts the time anew. Its problems have the kind `late`. @default none
   */
  readonly finishWithinByQueue?: Readonly<Record<string, Duration>> | undefined;
  /** How long a queue or job name may stay paused. @default 12 hours */
  readonly pausedAfter?: Duration | undefined;
  /** How long to wait for the database, including the time to connect. @default 5 seconds */
  readonly timeout?: Duration | undefined;
}

/** The `QueueAdmin` method for alerts. */
export interface ProblemsAdmin {
  /**
   * Lists the reasons why work has stopped. An empty list means that the queue is healthy. It needs
   * no running worker, and reads a bounded number of rows.
   *
   * Given a `db` on a pool, it reads on a connection of its own, so a locked table or a silent
   * database cannot use up the pool. Concurrent calls for the same tables share at most two.
   * That connection has the pool's `options`, so if a wrapper chooses the database or the role in
   * `connect` or `query`, pass a transaction instead.
   *
   * Given a transaction, it checks the rows that its role sees, such as those of one tenant.
   *
   * @throws {QueueError} `INVALID_OPTION` if an option is unknown or out of range, or
   * `TABLES_HIDDEN` if row-level security could hide a problem from the role. In a transaction,
   * that is thrown only if no policy lets the role read jobs.
   * @throws database errors, or a timeout if the database does not respond. Alert on these too.
   * @example
   * const problems = await admin.listProblems(db, { lateAfterByQueue: { imports: { hours: 2 } } });
   * for (const { text } of problems) console.error(text);
   */
  readonly listProblems: (db: PgExecutor, options?: ProblemOptions) => Promise<readonly Problem[]>;
}

function readByQueue(option: string, byQueue: unknown = {}): ReadonlyMap<string, number> {
  if (!isObject(byQueue)) throw invalidOption(option, "an object of durations, by queue", byQueue);
  const entries: [string, unknown][] =
    byQueue instanceof Map ? [...byQueue] : Object.entries(byQueue);
  return new Map(entries.map(([queue, time]) => [queue, readDuration(`${option}.${queue}`, time)]));
}

/** @throws {QueueError} `INVALID_OPTION` if an option is unknown or out of range. */
export function readProblemOptions(
  caller: string,
  { limits = {} }: Pick<AdminQueueConfig, "tables" | "limits">,
  options: ProblemOptions = {},
): ProblemRules & { readonly timeoutMs: number } {
  assertKnownOptions(caller, options, [
    "lateAfter",
    "lateAfterByQueue",
    "finishWithinByQueue",
    "pausedAfter",
    "timeout",
  ]);
  const { lateAfter = { milliseconds: DEFAULT_RULES.lateMs } } = options;
  const { pausedAfter = { milliseconds: DEFAULT_RULES.pausedMs } } = options;
  return {
    lateMs: readDuration(`${caller}: lateAfter`, lateAfter),
    lateMsByQueue: readByQueue(`${caller}: lateAfterByQueue`, options.lateAfterByQueue),
    finishMsByQueue: readByQueue(`${caller}: finishWithinByQueue`, options.finishWithinByQueue),
    pausedMs: readDuration(`${caller}: pausedAfter`, pausedAfter),
    limitedQueues: new Set(Object.keys(limits).filter((queue) => hasClaimLimit(limits[queue]))),
    timeoutMs: readDuration(`${caller}: timeout`, options.timeout ?? { seconds: 5 }, 1, 600_000),
  };
}

/** The kind of each cause's alarms. Only the fuller reading finds the causes that have none. */
const KINDS: Readonly<Record<Cause, Problem["kind"] | undefined>> = {
  late: "late",
  hung: "late",
  cut_off: "late",
  unfinished: "late",
  paused: "paused",
  key_held: "blocked",
  schedule_overdue: "schedule",
  user_schedule: "schedule",
  failing: "failing",
  crashing: "failing",
  schedule_failed: "failing",
  unserved: undefined,
  held: undefined,
  limited: undefined,
  due: undefined,
  lost: undefined,
  unreadable: undefined,
  blocked: undefined,
  hidden: undefined,
};

function toProblem(incident: Incident, now: Date): Problem | [] {
  const { cause, isAlarm, queue, name, schedule } = incident;
  const kind = KINDS[cause];
  if (!isAlarm || kind === undefined) return [];
  const { fact, remedy } = describeForTerminal(incident, now, "monitor");
  return {
    kind,
    ...(queue !== undefined && { queue }),
    ...(name !== undefined && { jobName: name }),
    ...(schedule !== undefined && { schedule }),
    text: `${fact} ${remedy}`,
  };
}

/** A role that sees only some rows would be told that all is well. */
async function assertNoProblemHidden(executor: Executor, tables: TableNames): Promise<void> {
  const hidden = await findHiddenRows(executor, tables);
  if (!hidden?.filtered.some((table) => listAlarmTables(tables).includes(table))) return;
  const alternative = hidden.unreadable.includes(tables.jobs)
    ? ""
    : " To check only the rows that it sees, pass a transaction. To check them all:";
  throw new QueueError("TABLES_HIDDEN", `${hidden.summary}${alternative} ${hidden.remedy}`);
}

export const problemsAdmin = (queue: AdminQueueConfig): ProblemsAdmin => ({
  async listProblems(db, options = {}) {
    toExecutor("listProblems", db);
    const { tables } = queue;
    const { timeoutMs, ...rules } = readProblemOptions("listProblems()", queue, options);
    const read = async (executor: Executor): Promise<readonly Problem[]> => {
      if (isTransaction(db)) await assertRowsVisible(executor, tables, "jobs", "unreadable");
      else await assertNoProblemHidden(executor, tables);
      const { incidents, now } = await findAlarms(executor, tables, rules, "monitor");
      return incidents.flatMap((incident) => toProblem(incident, now));
    };
    return readWithTimeout(
      db,
      "listing the queue's problems",
      Math.ceil(timeoutMs),
      read,
      tables.jobs,
    );
  },
});
