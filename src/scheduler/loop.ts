import type { QueueEvent } from "../base/events.js";
import { eventError } from "../base/read-error.js";
import {
  createAlarm,
  createRetryPause,
  monotonicMs,
  timing,
  untilNextMark,
  watchSuspensions,
  withDeadline,
} from "../base/time.js";
import { watchUse } from "../db/destination.js";
import type { Driver } from "../db/drivers/driver.js";
import { isFatal } from "../db/own-connections.js";
import { WAKE_UP_MS } from "../db/session.js";
import { isLockTimeout } from "../db/sql-errors.js";
import type { TableNames } from "../db/table-names.js";
import { createWriteAccess, readOnlyReasonNow } from "../db/write-access.js";
import { writingTransact } from "../db/writing-transact.js";
import type { CheckedSchedule } from "../features/schedules/define.js";
import { type BoundedTransactionOptions, inBoundedTransaction } from "../features/schedules/due.js";
import {
  createScheduleRunner,
  type EnqueueDueOptions,
  ERROR_PAUSE,
  readProgress,
} from "../features/schedules/scheduler.js";
import type { ScheduleRows } from "../features/schedules/sql.js";
import {
  createUserScheduleRunner,
  type UserScheduleQueue,
} from "../features/user-schedules/scheduler.js";
import { requireInstalled } from "../row/installed.js";

/** Runs all schedules, one after the other, until it is stopped. */
export interface ScheduleLoop {
  /**
   * Runs the schedules once, then goes on in the background.
   *
   * @throws The error of the first run if trying again is useless. Then nothing goes on.
   */
  start(): Promise<void>;
  /** Begins no further transaction, and waits for the one under way. */
  stop(): Promise<void>;
}

export interface ScheduleLoopOptions extends Omit<EnqueueDueOptions, "isStopped" | "transact"> {
  readonly driver: Driver;
  readonly tables: TableNames;
  readonly schedules: readonly CheckedSchedule[];
  /** Undefined if the scheduler runs no user schedules. */
  readonly userSchedulesOf: UserScheduleQueue | undefined;
  /** How far apart the reads are that let the database sleep between them; undefined: it need not. */
  readonly databaseSleepMs: number | undefined;
  readonly emit: ((event: QueueEvent) => void) | undefined;
}

const ROWS_MISSING =
  "The rows of new schedules were made, and are not there: a trigger or a policy on the schedules' table keeps them away.";

/** Creates the loop of one scheduler. */
export function createScheduleLoop(given: ScheduleLoopOptions): ScheduleLoop {
  const { userSchedulesOf, databaseSleepMs: sleepMs } = given;
  let isStopped = false;
  let running: Promise<void> | undefined;
  // Errors that come from the stop itself are not reported.
  const emit = (event: QueueEvent): void => {
    if (!isStopped || event.type === "schedule.enqueued" || event.type === "schedule.skipped")
      given.emit?.(event);
  };
  const alarm = createAlarm();
  const hasUserSchedules = userSchedulesOf !== undefined;
  const reads = createReadTimes({ hasUserSchedules, sleepMs, wake: alarm.ring });
  const askAnew = () => readOnlyReasonNow(given.driver);
  const access = createWriteAccess({ ask: askAnew, askAnew, onWritable: alarm.ring, emit });
  const options = {
    ...given,
    transact: writingTransact(given.driver, access.ask),
    isStopped: () => isStopped,
    connectMs: sleepMs === undefined ? undefined : WAKE_UP_MS,
  };
  const runners = given.schedules.map((schedule) => createScheduleRunner(options, schedule, emit));
  const runUsers = userSchedulesOf && createUserScheduleRunner(options, userSchedulesOf, emit);
  const usersPause = createRetryPause(ERROR_PAUSE);
  const readPause = createRetryPause(ERROR_PAUSE);
  const createPause = createRetryPause(ERROR_PAUSE);
  let isFirst = true;
  /** The schedules whose rows were created, and not yet read. */
  const created = new Set<string>();

  const statementErrored = (statement: string, error: unknown, retryInMs: number): number => {
    emit({ type: "statement.errored", statement, error: eventError(error), retryInMs });
    return monotonicMs() + retryInMs;
  };

  /** Creates missing rows. @returns When to read them, by the local clock. */
  const createMissing = async (names: readonly string[]): Promise<number> => {
    if (monotonicMs() < createPause.untilMs()) return createPause.untilMs();
    try {
      if (names.some((name) => created.has(name))) throw new Error(ROWS_MISSING);
      await createRows(options, names);
      for (const name of names) created.add(name);
      createPause.succeeded();
      return 0;
    } catch (error) {
      if (isFirst && isFatal(error)) throw error;
      created.clear();
      return statementErrored("begin_schedules", error, createPause.errored());
    }
  };

  /** Runs the schedules in code. @returns When to do it again, by the local clock. */
  const roundInCode = async (): Promise<number> => {
    if (runners.length === 0) return Number.POSITIVE_INFINITY;
    const progress = await readProgress(options);
    readPause.succeeded();
    let nextAtMs = Number.POSITIVE_INFINITY;
    for (const name of progress.rows.keys()) created.delete(name);
    for (const runner of runners) {
      if (isStopped) return nextAtMs;
      if (progress.rows.has(runner.name)) nextAtMs = Math.min(nextAtMs, await runner.run(progress));
    }
    const missing = runners.map(({ name }) => name).filter((name) => !progress.rows.has(name));
    // Last, since it may have to wait.
    if (missing.length > 0) nextAtMs = Math.min(nextAtMs, await createMissing(missing));
    return nextAtMs;
  };

  /** The same for user schedules. Their errors do not hold up the schedules in code. */
  const roundOfUsers = async (): Promise<number> => {
    if (runUsers === undefined || isStopped) return Number.POSITIVE_INFINITY;
    if (monotonicMs() < usersPause.untilMs()) return usersPause.untilMs();
    try {
      const nextAtMs = await runUsers();
      usersPause.succeeded();
      return nextAtMs;
    } catch (error) {
      if ((isFirst && isFatal(error)) || access.isReadOnly()) throw error;
      return statementErrored("run_user_schedules", error, usersPause.errored());
    }
  };

  const round = async (): Promise<number> =>
    Math.min(await roundInCode(), await roundOfUsers(), monotonicMs() + reads.nextInMs());

  const roundErrored = (error: unknown): number =>
    access.isReadOnly()
      ? // That was reported. The alarm rings once the server takes writes.
        Number.POSITIVE_INFINITY
      : statementErrored("look_at_schedules", error, readPause.errored());

  const goOn = async (firstAtMs: number): Promise<void> => {
    let nextAtMs = firstAtMs;
    while (!isStopped) {
      await alarm.sleep(nextAtMs - monotonicMs());
      if (!isStopped) nextAtMs = await round().catch(roundErrored);
    }
  };

  /** The rows of new schedules are read at once, so that they say when each is due next. */
  const firstRounds = async (): Promise<number> => {
    const uses = [
      ...(runners.length > 0 ? (["run schedules"] as const) : []),
      ...(hasUserSchedules ? (["run user schedules"] as const) : []),
    ];
    await inBoundedTransaction(options, (executor) =>
      requireInstalled(executor, given.tables, uses),
    );
    const nextAtMs = await round();
    return nextAtMs === 0 && !isStopped ? round() : nextAtMs;
  };

  return {
    async start() {
      const first = firstRounds()
        .catch((error: unknown) => {
          if (isFatal(error)) throw error;
          return roundErrored(error);
        })
        .finally(() => {
          isFirst = false;
        });
      running = first.then(goOn);
      // The caller gets this error from `first`.
      running.catch(() => undefined);
      await first;
    },
    async stop() {
      isStopped = true;
      reads.stop();
      access.stop();
      alarm.ring();
      if (running === undefined) return;
      await withDeadline(timing.answerMs, "stop", running).catch(() => undefined);
    },
  };
}

/** Says when a scheduler reads its schedules though none is due. */
export interface ReadTimes {
  /** In how many milliseconds the next read is. */
  nextInMs(): number;
  stop(): void;
}

export interface ReadTimesOptions {
  readonly hasUserSchedules: boolean;
  /** How far apart the reads are that let the database sleep between them; undefined: it need not. */
  readonly sleepMs: number | undefined;
  /** Has the scheduler read now. */
  readonly wake: () => void;
}

/** Clocks drift, and operators resume schedules. */
const READ_MS = 30_000;
/** Nobody tells a scheduler of a new user schedule. */
const READ_USERS_MS = 5_000;
/** When this process uses the queue, it may store a user schedule. So long it has to commit that. */
const AWAKE_MS = 30_000;

/** Creates the read times of one scheduler. */
function createReadTimes({ hasUserSchedules, sleepMs, wake }: ReadTimesOptions): ReadTimes {
  const readMs = hasUserSchedules ? READ_USERS_MS : READ_MS;
  if (sleepMs === undefined) return { nextInMs: () => readMs, stop: () => undefined };
  let awakeUntilMs = 0;
  const isAwake = (): boolean => monotonicMs() < awakeUntilMs;
  const onUse = (): void => {
    if (!isAwake()) wake();
    awakeUntilMs = monotonicMs() + AWAKE_MS;
  };
  const unwatchSuspensions = watchSuspensions(wake);
  // The app may store schedules through another Drizzle database, with another connection string.
  const unwatchUse = hasUserSchedules ? watchUse(undefined, onUse) : undefined;
  return {
    nextInMs: () => Math.min(untilNextMark(sleepMs), isAwake() ? readMs : Infinity),
    stop() {
      unwatchSuspensions();
      unwatchUse?.();
    },
  };
}

/**
 * Creates the rows of new schedules, which begin now.
 *
 * That may have to wait for another transaction that creates one of the same rows. So it has a
 * transaction of its own: schedules that have a row do not wait. After a wait in vain the rows are
 * created one by one.
 *
 * @throws The server's error when another transaction still creates one of the rows.
 */
async function createRows(
  options: BoundedTransactionOptions & { readonly rows: ScheduleRows },
  names: readonly string[],
): Promise<void> {
  const create = (some: readonly string[]): Promise<void> =>
    inBoundedTransaction(options, (executor) => options.rows.create(executor, some));
  try {
    await create(names);
  } catch (error) {
    if (!isLockTimeout(error) || names.length === 1) throw error;
    for (const name of names) {
      await create([name]).catch((again: unknown) => {
        if (!isLockTimeout(again)) throw again;
      });
    }
    throw error;
  }
}
