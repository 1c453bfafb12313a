import type { Executor } from "../../drizzle/executor.js";
import { isDataError } from "../../drizzle/sql-errors.js";
import { failLostJobs } from "../../queries/claim/fail-lost-jobs.js";
import type { DueDuty } from "../../queries/operate/find-next-due.js";
import {
  type AwaitingJob,
  CANCELLED,
  cancelFollowUps,
} from "../../queries/settle/cancel-follow-ups.js";
import type { FollowUp } from "../../queries/settle/follow-ups.js";
import type { NewJob } from "../../row/insert.js";
import { jittered, monotonicMs } from "../../time/clock.js";
import { cancelFollowUpOf, followUpOf, namesWithWhenCancelled } from "../attempt/follow-up.js";
import type { WorkerContext, WorkerFeature } from "../context.js";
import type { OrderingWorker } from "./ordering.js";

type Followed = AwaitingJob & { readonly followUp: NewJob };

/** So many jobs go in one statement. Each may have a mebibyte of values. */
const BATCH = 20;
/** A search ends when so many jobs were locked or refused. */
const MOST_PASSED = 1_000;

/** Enqueues the follow-up of a failed job in the statement that settles it, and that of a cancelled job by a duty. */
export function followUpsWorker(context: WorkerContext, ordering: OrderingWorker): WorkerFeature {
  const { jobs, names } = context;
  const enqueued = ({ id, name, queue, orderingKey: key, created }: FollowUp): void => {
    context.emit?.({ type: "job.enqueued", jobId: id, jobName: name, queue, created });
    if (key !== null) ordering.unblock({ queue, key });
    context.loops.expect(monotonicMs());
  };
  const ofFailed: WorkerFeature = {
    beforeClaim: failLostJobs(names.filter((name) => jobs[name]?.whenFailed !== undefined)),
    settleRules: {
      followUpOf: (held, error) => context.inContext(() => followUpOf(context, held, error)),
    },
    afterSettle: ({ followUps }) => followUps.forEach(enqueued),
  };
  const cancelNames = namesWithWhenCancelled(jobs, names);
  if (cancelNames.length === 0) return ofFailed;
  const searchNow = followUpCancelledJobs(context, cancelNames, enqueued);
  return {
    ...ofFailed,
    cancelNames,
    onNotification(payload) {
      if (payload === CANCELLED) searchNow();
    },
    afterEnd(_, end) {
      if (end === "cancel") searchNow();
    },
  };
}

/**
 * Adds the duty that enqueues the follow-ups of cancelled jobs. It searches with each poll, since
 * any process may cancel a job.
 *
 * @returns A function to call when a job was cancelled: a search follows at once.
 */
function followUpCancelledJobs(
  context: WorkerContext,
  names: readonly string[],
  enqueued: (followUp: FollowUp) => void,
): () => void {
  const connection = (): Executor => context.over("aside");
  const statements = cancelFollowUps(context.tables, names);
  const startedAtMs = monotonicMs();
  let isStopped = false;
  /** Whether there is work for the next search, and whether this search has work. */
  let hasNews = true;
  let isAtNews = false;

  const find = async (passed: readonly number[]): Promise<readonly AwaitingJob[]> => {
    const { needsRegistration, jobs } = await statements.find(connection(), BATCH, passed);
    if (!needsRegistration) return jobs;
    await statements.register(connection(), monotonicMs() - startedAtMs);
    return (await statements.find(connection(), BATCH, passed)).jobs;
  };

  const withFollowUps = async (jobs: readonly AwaitingJob[]): Promise<readonly Followed[]> => {
    const ids = jobs.filter(({ hasStarted }) => hasStarted).map(({ id }) => id);
    const steps = await statements.steps(connection(), ids);
    return jobs.flatMap((job) => {
      const own = steps.filter(({ jobId }) => jobId === job.id);
      const followUp = cancelFollowUpOf(context, job, own);
      return followUp === undefined ? [] : [{ ...job, followUp }];
    });
  };

  /**
   * If the database refuses a follow-up, such as by a trigger, the others are enqueued one by one.
   *
   * @returns The ids of the jobs that have theirs now.
   */
  const enqueue = async (
    jobs: readonly Followed[],
    refusals: unknown[],
  ): Promise<readonly number[]> => {
    try {
      const { marked, followUps } = await statements.enqueue(connection(), jobs);
      for (const followUp of followUps) enqueued(followUp);
      return marked;
    } catch (error) {
      if (!isDataError(error)) throw error;
      const marked: number[] = [];
      if (jobs.length === 1) refusals.push(error);
      else for (const job of jobs) marked.push(...(await enqueue([job], refusals)));
      return marked;
    }
  };

  /** @throws the first refusal, when all other jobs have their follow-ups. */
  const search = async (): Promise<void> => {
    const passed: number[] = [];
    const refusals: unknown[] = [];
    for (let goesOn = true; goesOn && !isStopped; ) {
      const jobs = await find(passed);
      if (jobs.length === 0) break;
      isAtNews = true;
      const marked = await enqueue(await withFollowUps(jobs), refusals);
      passed.push(...jobs.map(({ id }) => id).filter((id) => !marked.includes(id)));
      goesOn = jobs.length === BATCH && passed.length < MOST_PASSED;
    }
    if (refusals.length > 0) throw refusals[0];
  };

  const hurry = (): void => {
    hasNews = true;
  };

  const ring = context.duties.add({
    name: "follow up cancelled jobs" satisfies DueDuty,
    async run() {
      isAtNews = hasNews;
      hasNews = false;
      await search();
      isAtNews = false;
      return hasNews ? 0 : jittered(context.settings.pollIntervalMs);
    },
    hasWork: () => hasNews || isAtNews,
    hurry,
    stop() {
      isStopped = true;
    },
  });

  return () => {
    hurry();
    ring();
  };
}
