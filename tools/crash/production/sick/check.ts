import { type InvariantResult, startInvariantCheck } from "../../checker/verdict.js";
import type { Driver } from "../app/config.js";
import { SICK_FAULTS, type SickFault, type SickFaultName } from "./faults.js";
import type { WorkerStatus } from "./protocol.js";

export const MAX_LEASES = 3;

export interface JobOutcome {
  readonly id: number;
  readonly status: string;
  readonly attempts: number;
  /** The time from its enqueue to its end, in leases. Null if it has not finished. */
  readonly leases: number | null;
  readonly effects: number;
}

export interface Observations extends Pick<WorkerStatus, "events" | "hasReportedProblem"> {
  /** The jobs just before the fault ended. */
  readonly jobs: readonly JobOutcome[];
  /** Whether the sick worker was ready at that time. */
  readonly wasReady: boolean;
  /** Whether it became ready afterwards, and finished a new job without the healthy worker. */
  readonly hasResumed: boolean;
  readonly finalJobs: readonly JobOutcome[];
}

export interface TrialResult {
  readonly fault: SickFaultName;
  readonly driver: Driver;
  readonly seen?: Observations;
  /** Why the trial did not finish. */
  readonly error?: string;
}

/** Returns a violation, or false, for each check. */
type Check = (seen: Observations, fault: SickFault) => (string | false)[];

const checkFinished: Check = ({ jobs }, { maxLeases = MAX_LEASES }) =>
  jobs.map(({ id, status, leases }) => {
    if (status !== "done" || leases === null) return `job ${id} is ${status}`;
    return leases > maxLeases && `job ${id} took ${leases.toFixed(1)} leases`;
  });

const checkEffects: Check = ({ finalJobs }) =>
  finalJobs.map(
    ({ id, status, effects }) =>
      effects !== (status === "done" ? 1 : 0) && `job ${id} is ${status} with ${effects} effects`,
  );

const checkAttempts: Check = ({ jobs }, { hitsCommit }) =>
  hitsCommit
    ? []
    : jobs.map(({ id, attempts }) => attempts > 1 && `job ${id} used ${attempts} attempts`);

const checkReported: Check = ({ events, wasReady, hasReportedProblem }, { preventsBegin }) => {
  const hasSteppedAside = events.includes("pool.unavailable");
  if (!preventsBegin && !hasSteppedAside) return [];
  return [
    !hasSteppedAside && "no pool.unavailable event",
    (!hasReportedProblem || (preventsBegin === true && wasReady)) && "the worker reported ready",
    !events.includes("pool.available") && "no pool.available event",
  ];
};

const checkResumed: Check = ({ hasResumed, finalJobs }) => [
  (!hasResumed || finalJobs.at(-1)?.status !== "done") && "the worker did not resume",
];

const INVARIANTS: readonly (readonly [id: string, description: string, check: Check])[] = [
  [
    "P7",
    "beside a sick worker, every job is done within three leases (silent pool: twelve)",
    checkFinished,
  ],
  ["P8", "each of those jobs has its effect once", checkEffects],
  ["P9", "no attempt is used, unless a callback was cut off", checkAttempts],
  ["P10", "a worker that cannot begin says so in health() and in events", checkReported],
  ["P11", "the sick worker survives, and resumes by itself", checkResumed],
];

export function checkTrials(trials: readonly TrialResult[]): InvariantResult[] {
  return INVARIANTS.map(([id, description, check]) => {
    const invariant = startInvariantCheck(id, description);
    for (const { fault, driver, seen, error } of trials) {
      const unfinished = check === checkResumed ? [String(error)] : [];
      const found = seen ? check(seen, SICK_FAULTS[fault]) : unfinished;
      for (const text of found)
        invariant.record(text !== false && `${fault} on ${driver}: ${text}`);
    }
    return invariant.verdict();
  });
}
