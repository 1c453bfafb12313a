import type { Topic } from "./topic.js";
import { corrections } from "./topics/corrections.js";
import { cutOffJobs } from "./topics/cut-off-jobs.js";
import { deadlinesAndBatches } from "./topics/deadlines-and-batches.js";
import { deletedKeys } from "./topics/deleted-keys.js";
import { durableFunctions } from "./topics/durable-functions.js";
import { inheritedRetention } from "./topics/inherited-retention.js";
import { jobStates } from "./topics/job-states.js";
import { keyRounds } from "./topics/key-rounds.js";
import { pausedNames } from "./topics/paused-names.js";
import { plans } from "./topics/plans.js";
import { postponedJobs } from "./topics/postponed-jobs.js";
import { retriedSteps } from "./topics/retried-steps.js";
import { seats } from "./topics/seats.js";
import { stepErrors } from "./topics/step-errors.js";
import { tenants } from "./topics/tenants.js";
import { throttles } from "./topics/throttles.js";
import { userSchedules } from "./topics/user-schedules.js";
import { waitTimes } from "./topics/wait-times.js";

/** Everything that a dump holds, in the order in which it is written. */
export const TOPICS: readonly Topic[] = [
  // First, because one of its workers moves done jobs to the journal.
  durableFunctions,
  jobStates,
  userSchedules,
  tenants,
  stepErrors,
  deletedKeys,
  corrections,
  plans,
  inheritedRetention,
  seats,
  keyRounds,
  cutOffJobs,
  postponedJobs,
  deadlinesAndBatches,
  throttles,
  waitTimes,
  pausedNames,
  retriedSteps,
];
