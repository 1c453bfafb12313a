import type { Executor } from "../../drizzle/executor.js";
import { isDataError } from "../../drizzle/sql-errors.js";
import type { NewJob } from "../../queries/enqueue/enqueue-parts.js";
import type { DueDuty } from "../../queries/operate/find-next-due.js";
import { type AwaitingJob, cancelFollowUps } from "../../queries/settle/cancel-follow-ups.js";
import type { FollowUp } from "../../queries/settle/follow-ups.js";
import { jittered, monotonicMs } from "../../time/clock.js";
import {
  cancelFollowUpOf,
  type FollowUpAdmission,
  namesWithWhenCancelled,
} from "../attempt/follow-up.js";
import type { WorkerSetup } from "../context.js";
import type { Duties } from "../duties.js";

export interface CancelledJobsOptions
  extends FollowUpAdmission,
    Pick<WorkerSetup, "tables" | "names" | "settings"> {
  readonly duties: Pick<Duties, "add">;
  readonly connection: () => Executor;
  readonly onFollowUp: (followUp: FollowUp) => void;
}

type Followed = AwaitingJob & { readonly followUp: NewJob };

/** So many jobs go in one statement. Each may have a mebibyte of values. */
const BATCH = 20;
/** A search ends when so many jobs were locked or refused. */
const MOST_PASSED = 1_000;

/**
 * Adds the duty that enqueues the follow-ups of cancelled jobs. It searches with each poll, since
 * any process may cancel a job. A worker that serves no job with `whenCancelled` has no such duty.
 *
 * @returns A function to call when a job was cancelled: a search follows at once.
 */
export function followUpCancelledJobs(options: CancelledJobsOptions): () => void {
  const { connection } = options;
  const names = namesWithWhenCancelled(options.jobs, options.names);
  if (names.length === 0) return () => undefined;
  const statements = cancelFollowUps(options.tables, names);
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
    const ids = jobs.filter(({ mayHaveSteps }) => mayHaveSteps).map(({ id }) => id);
    const steps = await statements.steps(connection(), ids);
    return jobs.flatMap((job) => {
      const own = steps.filter(({ jobId }) => jobId === job.id);
      const followUp = cancelFollowUpOf(options, job, own);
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
      for (const followUp of followUps) options.onFollowUp(followUp);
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

  const ring = options.duties.add({
    name: "follow up cancelled jobs" satisfies DueDuty,
    async run() {
      isAtNews = hasNews;
      hasNews = false;
      await search();
      isAtNews = false;
      return hasNews ? 0 : jittered(options.settings.pollIntervalMs);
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
