import { untilDrained } from "../drain/until-drained.js";
import type { Executor } from "../drizzle/executor.js";
import type { QueueError } from "../errors.js";
import { findJobsLeft, type JobLeft, type JobsLeft } from "../queries/operate/find-jobs-left.js";
import { findNextDue, type NextDueOptions } from "../queries/operate/find-next-due.js";
import type { JobMap } from "../registry/job-definition.js";
import type { Alarm } from "../time/alarm.js";
import { within } from "../time/deadline.js";
import type { DrainWorker } from "../worker/create-worker.js";
import type { WorkerQueue } from "../worker/worker-options.js";
import { hasDueWork, type Workload } from "../worker/workload.js";
import type { DrainLog } from "./drain-log.js";
import type { DrainTime } from "./drain-time.js";
import { timedOut } from "./timed-out.js";

/** What one call of `drainJobs` needs. */
export interface TestDrainParts extends DrainWorker {
  /** The app's database, beside the worker's own connections. */
  readonly executor: Executor;
  readonly tables: WorkerQueue<JobMap>["tables"];
  readonly served: NextDueOptions;
  readonly log: DrainLog;
  readonly time: Pick<DrainTime, "begin" | "jump">;
  /** Rings when the worker holds no more job. */
  readonly alarm: Alarm;
}

/** One call of `drainJobs`. */
export interface TestDrain {
  /**
   * Starts the worker, and resolves when no due job is left. Whenever nothing is due,
   * its time may jump.
   */
  run(): Promise<void>;
  /** Ends the drain early. */
  end(): void;
  /** Makes the error that says which jobs are left. */
  timedOut(afterMs: number): Promise<QueueError>;
}

/** How long to wait for the worker to claim a due job, in milliseconds. */
const LOOK_AGAIN_MS = 10;
/** How many of the jobs that are left the error names. */
const NAMED = 5;
/**
 * How long to wait for their names, in milliseconds. A handler that hangs may have the pool's last
 * connection.
 */
const NAMES_MS = 200;

/** Creates a call that has not begun. */
export function createTestDrain(parts: TestDrainParts): TestDrain {
  const { worker, executor, tables, served, log, time, alarm } = parts;
  const find = findJobsLeft(tables);
  const findDue = findNextDue(tables, served);
  let isOver = false;

  const jobsLeft = () => find(executor, { ...served, workerId: worker.id, limit: NAMED });

  /** Waits until nothing is due. */
  const settle = (workload: Workload): Promise<void> =>
    untilDrained({
      hasWork: workload.hasWork,
      whatIsLeft: () => workload.whatIsLeft(() => findDue(executor, "full")),
      goesOn: hasDueWork,
      lookAgainMs: LOOK_AGAIN_MS,
      isOver: () => isOver,
      alarm,
    });

  return {
    async run() {
      // Done before the worker starts: a job that is snoozed later must not be made due.
      await time.begin(parts);
      // The pool may have given its connection only after the call had ended.
      if (isOver) return;
      await worker.start();
      const workload = parts.workload();
      if (workload === undefined) return;
      await settle(workload);
      while (!isOver && (await time.jump(parts, workload))) await settle(workload);
    },
    end() {
      isOver = true;
      alarm.ring();
    },
    async timedOut(afterMs) {
      const left = await within(NAMES_MS, jobsLeft()).catch(() => undefined);
      const isAnswered = left !== undefined && left.count > 0;
      const { first, count } = isAnswered ? left : heldOf(log);
      return timedOut(
        `drainJobs(): not drained after ${afterMs} ms: ${listed(first, count)}. End what hangs, let go of rows that a transaction has locked, or raise timeoutMs.${adviceOnRestart(log)}`,
        log.lastFault(),
      );
    },
  };
}

function adviceOnRestart(log: DrainLog): string {
  const name = log.lastRestarted();
  return name === undefined
    ? ""
    : ` Job "${name}" has restarted. If it goes on for ever, test it with runHandler, or let it wait and leave out runsScheduled.`;
}

/** If the database does not answer, the worker's events say which jobs it holds. */
function heldOf(log: DrainLog): JobsLeft {
  const first = log.held();
  return { first, count: first.length };
}

function listed(first: readonly JobLeft[], count: number): string {
  if (count === 0)
    return "the worker or the database does not answer, or the pool has no free connection";
  const named = first.map(({ id, name, state }) => `"${name}" ${id} (${state})`).join(", ");
  const more = count > first.length ? ` and ${count - first.length} more` : "";
  return `left ${count === 1 ? "is" : "are"} ${named}${more}`;
}
