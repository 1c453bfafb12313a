/** One fault on one driver: a sick worker takes jobs, and a healthy one joins it. */
import { pollUntil } from "../poll.js";
import { type JobOutcome, MAX_LEASES, type Observations } from "./check.js";
import type { SickFault, Target } from "./faults.js";
import { type Command, SLOTS, type WorkerStatus } from "./protocol.js";

export interface Trial extends Target {
  readonly fault: SickFault;
  readonly sick: (command: Command) => Promise<WorkerStatus>;
  readonly healthy: (command: Command) => Promise<WorkerStatus>;
}

const POLL_MS = 500;
const START_TIMEOUT_MS = 60_000;

export async function runTrial(trial: Trial): Promise<Observations> {
  const { fault, sick, healthy, leaseMs } = trial;
  const workMs = (fault.workLeases ?? 0) * leaseMs;
  const waitFor = (isMet: () => Promise<boolean>): Promise<boolean> =>
    pollUntil(isMet, (fault.maxLeases ?? MAX_LEASES) * leaseMs, POLL_MS);
  const haveJobsFinished = async (): Promise<boolean> =>
    (await readJobs(trial)).every(({ leases }) => leases !== null);

  await sick({ kind: "fill pool" });
  await fault.inject(trial, async () => {
    await healthy({ kind: "enqueue", count: SLOTS, workMs });
    const hasStarted = async (): Promise<boolean> =>
      (await sick({ kind: "status" })).startedHandlers > 0;
    if (!fault.hitsCommit && !(await pollUntil(hasStarted, START_TIMEOUT_MS, POLL_MS)))
      throw new Error("The sick worker took no job.");
  });
  await healthy({ kind: "start" });
  // If the account is locked, these block every slot of the healthy worker.
  await healthy({ kind: "enqueue", count: SLOTS, workMs: 0 });
  await waitFor(haveJobsFinished);
  const jobs = await readJobs(trial);
  const wasReady = fault.freezes ? false : (await sick({ kind: "status" })).isReady;

  await healthy({ kind: "stop" });
  await fault.heal(trial);
  await healthy({ kind: "enqueue", count: 1, workMs: 0 });
  const hasResumed = await waitFor(
    async () => (await sick({ kind: "status" })).isReady && (await haveJobsFinished()),
  );
  const { events, hasReportedProblem } = await sick({ kind: "status" });
  await sick({ kind: "stop" });
  return {
    jobs,
    finalJobs: await readJobs(trial),
    wasReady,
    hasResumed,
    events,
    hasReportedProblem,
  };
}

const readJobs = ({ name, query, leaseMs }: Target): Promise<JobOutcome[]> =>
  query(`
    select id::int, status, attempts,
      date_part('epoch', finished_at - created_at) * 1000 / ${leaseMs} as leases,
      (select count(*)::int from public.app_effects where job_id = job.id) as effects
    from public.queue_jobs as job where queue = '${name}' order by id`);
