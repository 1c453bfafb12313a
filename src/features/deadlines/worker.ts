/**
 * Fails jobs that miss a deadline. `startWithin` is checked just before the handler is called, and a
 * background task finds late jobs that are not claimed. The engine enforces `finishWithin` for
 * leased jobs, together with their timeouts.
 */
import { monotonicMs, sleep, withJitter } from "../../base/time.js";
import { createBatcher } from "../../db/statements/batcher.js";
import { currentJobName } from "../../define/earlier-names.js";
import type { JobMap } from "../../define/job-definition.js";
import { parseStoredPayload, parseStoredValue } from "../../define/parse-payload.js";
import { type Outcome, postponeUntilFixed } from "../../engine/attempt/outcome.js";
import type { ClaimedJob } from "../../engine/claim/result.js";
import { timeClaim } from "../../engine/claim/timing.js";
import type { WorkerContext } from "../../engine/context.js";
import { type LeasedJob, MISSED_FINISH_MESSAGE } from "../../engine/lease/leased-job.js";
import type { AttemptLifecycle, RunJob } from "../../engine/lease/lifecycle.js";
import type { HandlerBatch } from "../../engine/lease/slots.js";
import { AttemptError } from "../../errors.js";
import type { DeadlineColumn } from "../../row/states.js";
import {
  claimLateJobs,
  clearDeadlines,
  LATE_JOBS_TASK_NAME,
  MAX_LATE_JOBS_PER_CLAIM,
  type NamesWithDeadline,
  restoreDeadline,
  type StartDeadline,
} from "./sql.js";

/** Lists the kinds of deadline that these jobs have, each with its job names and former names. */
export function namesWithDeadlines(
  jobs: JobMap,
  names: readonly string[],
): readonly NamesWithDeadline[] {
  const having = (setting: "startWithinMs" | "finishWithinMs"): readonly string[] =>
    names.filter((name) => jobs[currentJobName(jobs, name)]?.[setting] != null);
  const all = [
    ["start_by", having("startWithinMs")],
    ["finish_by", having("finishWithinMs")],
  ] as const;
  return all.filter(([, found]) => found.length > 0);
}

const MISSED_DEADLINE_MESSAGE =
  "it missed its startWithin deadline, so it was not run. Requeue it by id if it is still needed. If this repeats, look for a paused queue or a backlog.";

function failAsLate({ id, name, attempts }: ClaimedJob, deadline: DeadlineColumn): Outcome {
  const details = { jobId: id, jobName: name, attempt: attempts };
  const error =
    deadline === "start_by"
      ? new AttemptError("START_DEADLINE_MISSED", details, MISSED_DEADLINE_MESSAGE)
      : new AttemptError("FINISH_DEADLINE_MISSED", details, MISSED_FINISH_MESSAGE);
  return { kind: "fail", error };
}

type ClearDeadline = (job: ClaimedJob) => Promise<StartDeadline | undefined>;

/** The result of the deadline check for the jobs of one handler call. */
interface DeadlineCheck {
  readonly rejected: ReadonlyMap<LeasedJob, Outcome | Promise<Outcome>>;
  /** The jobs to pass to the handler. */
  readonly startableBatch: HandlerBatch;
}

/**
 * Wraps `runJob` to check and clear a job's `startWithin` deadline before its handler is called.
 *
 * This applies to any job whose row has a deadline, even if this worker's definition lacks the
 * option, as during a deploy. If the deadline stayed set, another worker would later fail the job
 * although it had started in time.
 */
export function withDeadlineCheck(context: WorkerContext, runJob: RunJob): RunJob {
  const clear: ClearDeadline = createBatcher((jobs) =>
    clearDeadlines(context.connectionFor("short"), context.tables, jobs),
  );
  /** Caches the deadline query, which all jobs of a batch share. Null if none has a deadline. */
  const checks = new WeakMap<HandlerBatch, Promise<() => DeadlineCheck> | null>();
  const getBatchCheck = (batch: HandlerBatch): Promise<() => DeadlineCheck> | null => {
    if (!checks.has(batch))
      checks.set(
        batch,
        batch.jobs.some(hasDeadline) ? checkDeadlines(context, clear, batch.jobs) : null,
      );
    return checks.get(batch) ?? null;
  };
  return (leased, batch, lifecycle) => {
    const check = batch
      ? getBatchCheck(batch)
      : hasDeadline(leased) && checkDeadlines(context, clear, [leased]);
    if (!check) return runJob(leased, batch, lifecycle);
    return check.then((decide) => {
      const { rejected, startableBatch } = decide();
      const outcome = rejected.get(leased);
      if (outcome === undefined) return runJob(leased, batch && startableBatch, lifecycle);
      // The handler will not run this job, so mark it as started and aborted. Otherwise it would
      // keep the worker's slot occupied if the rest of its batch hangs.
      leased.start(monotonicMs());
      leased.abort("START_DEADLINE_MISSED", MISSED_DEADLINE_MESSAGE);
      return outcome;
    });
  };
}

const hasDeadline = ({ job }: LeasedJob): boolean => job.hasDeadline;

/**
 * Clears the jobs' start deadlines. Never rejects: a database error postpones the jobs.
 *
 * @returns A function that decides which jobs may still start. Call it just before the handler,
 * since another job of the same statement may block the event loop until then.
 */
async function checkDeadlines(
  context: WorkerContext,
  clear: ClearDeadline,
  jobs: readonly LeasedJob[],
): Promise<() => DeadlineCheck> {
  const { jobContext } = context;
  const rejected = new Map<LeasedJob, Outcome | Promise<Outcome>>();
  // A job that this worker cannot parse is released to other workers, so it keeps its deadline.
  const isReadable = ({ definition, job }: LeasedJob): boolean =>
    parseStoredPayload(definition, job.payload).ok &&
    (jobContext === undefined || parseStoredValue(jobContext.schema, job.context).ok);
  const errors = new Set<unknown>();
  const check = async (leased: LeasedJob): Promise<StartDeadline | undefined> => {
    try {
      return isReadable(leased) ? await clear(leased.job) : undefined;
    } catch (error) {
      errors.add(error);
      rejected.set(leased, postponeUntilFixed(error, leased));
      return undefined;
    }
  };
  const deadlines = await Promise.all(jobs.map(check));
  for (const error of errors) context.reportError("check deadlines", error);
  const decide = (): DeadlineCheck => {
    for (const [index, leased] of jobs.entries()) {
      const deadline = deadlines[index];
      if (deadline?.hasPassed) rejected.set(leased, failAsLate(leased.job, "start_by"));
      else if (!rejected.has(leased) && !mayStillStart(leased))
        rejected.set(leased, restoreDeadlineAndRelease(context, leased, deadline));
    }
    return { rejected, startableBatch: { jobs: jobs.filter((leased) => !rejected.has(leased)) } };
  };
  let decided: DeadlineCheck | undefined;
  return () => (decided ??= decide());
}

/**
 * Whether the handler may still be called. The job's lease, or its permission to start under a rate
 * limit, may have expired while its deadline was being checked.
 */
const mayStillStart = (leased: LeasedJob): boolean =>
  leased.phase === "waiting" && leased.mayStart();

async function restoreDeadlineAndRelease(
  { connectionFor, tables, reportError }: WorkerContext,
  { job }: LeasedJob,
  deadline: StartDeadline | undefined,
): Promise<Outcome> {
  try {
    if (deadline !== undefined)
      await restoreDeadline(connectionFor("short"), tables, job, deadline);
  } catch (error) {
    reportError("check deadlines", error);
  }
  return { kind: "release" };
}

/** The search for late jobs pauses this long while the worker's buffer of job outcomes is full. */
const BACKPRESSURE_DELAY_MS = 50;

/**
 * Adds the background task that fails late jobs, if the worker serves any job with a deadline.
 * The task runs at every poll interval and needs no handler slot.
 */
export function addLateJobsTask(context: WorkerContext, lifecycle: AttemptLifecycle): void {
  const { connectionFor, tables, settings, tasks } = context;
  const deadlines = namesWithDeadlines(context.jobs, context.names);
  if (deadlines.length === 0) return;

  const failLateJobs = async (deadline: NamesWithDeadline): Promise<void> => {
    const sentAtMs = monotonicMs();
    const response = claimLateJobs(connectionFor("background"), tables, settings.queues, deadline);
    const late = await timeClaim(context.emitClaimTiming, "claim_late", response);
    for (const job of late) lifecycle.settleWithoutRun(job, sentAtMs, failAsLate(job, deadline[0]));
    if (late.length === MAX_LATE_JOBS_PER_CLAIM) task.request();
  };

  const task = tasks.add({
    name: LATE_JOBS_TASK_NAME,
    pollsForWork: true,
    isBusyUntilFirstRun: true,
    async run() {
      for (const deadline of deadlines) {
        while (!tasks.isStopping() && lifecycle.isBackedUp()) await sleep(BACKPRESSURE_DELAY_MS);
        if (tasks.isStopping()) return Infinity;
        await lifecycle.expectOutcomes(failLateJobs(deadline));
      }
      return withJitter(settings.pollIntervalMs);
    },
  });
}
