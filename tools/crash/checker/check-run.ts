import type { Ledger } from "../ledger/read-ledger.js";
import { CRASH_POINT_LEVEL } from "../plan/level.js";
import { buildJobHistories, type JobHistory } from "./history.js";
import {
  checkAttemptLimits,
  checkOnlyExpectedJobsFail,
  checkPayloadsIntact,
} from "./invariants/attempts.js";
import { checkBatchSizes } from "./invariants/batches.js";
import { checkCancellations } from "./invariants/cancels.js";
import {
  checkAccountBalances,
  checkEffectsExactlyOnce,
  checkEffectsFenced,
} from "./invariants/effects.js";
import {
  checkAcknowledgedJobsExist,
  checkEnqueuesAtomic,
  checkIdempotencyKeys,
} from "./invariants/enqueues.js";
import { checkFollowUps } from "./invariants/failures.js";
import { checkIdleWorkers } from "./invariants/idleness.js";
import { checkJournalEntries } from "./invariants/journal.js";
import { checkConversionsLossless, checkLegacyRowsConverted } from "./invariants/legacy-rows.js";
import { checkPerKeyConcurrency } from "./invariants/limits.js";
import {
  checkProcessExits,
  checkQueueDrained,
  checkWorkersStillPoll,
} from "./invariants/liveness.js";
import { checkLogs } from "./invariants/logs.js";
import { checkOrderingKeys } from "./invariants/ordering.js";
import { checkFinalOutput, checkOutputFenced } from "./invariants/output.js";
import { checkRateLimits, checkThrottles } from "./invariants/rates.js";
import {
  checkCaughtErrorsPersist,
  checkChildResults,
  checkNoPartialStepValues,
  checkRestartIsolation,
  checkStepAttemptCounts,
  checkStepCommitsAtomic,
  checkStepReplay,
  checkStepsFenced,
} from "./invariants/steps.js";
import {
  checkDebouncedPayloads,
  checkJobsCrossVersions,
  checkRollbackFinishesJobs,
} from "./invariants/two-versions.js";
import {
  checkLeaseVersions,
  checkNoEarlyReclaim,
  checkNoSelfReclaim,
  checkStateTransitions,
  checkWritesFenced,
} from "./invariants/versions.js";
import type { InvariantResult } from "./verdict.js";

type Invariant = (ledger: Ledger, histories: ReadonlyMap<number, JobHistory>) => InvariantResult;

/** The invariants checked after every run. I10 (schedules) has separate tests. */
const INVARIANTS: readonly Invariant[] = [
  checkAcknowledgedJobsExist,
  checkEnqueuesAtomic,
  checkEffectsExactlyOnce,
  checkAccountBalances,
  checkAttemptLimits,
  checkEffectsFenced,
  checkLeaseVersions,
  checkStateTransitions,
  checkWritesFenced,
  checkNoEarlyReclaim,
  checkNoSelfReclaim,
  checkIdempotencyKeys,
  checkOrderingKeys,
  checkPerKeyConcurrency,
  checkQueueDrained,
  checkWorkersStillPoll,
  checkProcessExits,
  checkLogs,
  checkOnlyExpectedJobsFail,
  checkFollowUps,
  checkJournalEntries,
  checkIdleWorkers,
  checkCancellations,
  checkPayloadsIntact,
  checkBatchSizes,
  checkStepCommitsAtomic,
  checkStepsFenced,
  checkStepReplay,
  checkChildResults,
  checkCaughtErrorsPersist,
  checkStepAttemptCounts,
  checkNoPartialStepValues,
  checkRestartIsolation,
  checkRateLimits,
  checkThrottles,
  checkFinalOutput,
  checkOutputFenced,
];

/** Only the runs of a crash point start with a row in the format of 0.2.0. */
const CRASH_POINT_INVARIANTS: readonly Invariant[] = [
  checkLegacyRowsConverted,
  checkConversionsLossless,
];

const MIXED_VERSION_INVARIANTS: readonly Invariant[] = [
  checkRollbackFinishesJobs,
  checkJobsCrossVersions,
  checkDebouncedPayloads,
];

/** Checks every invariant, using only the run's ledger (its recorded history). */
export function checkRun(ledger: Ledger): InvariantResult[] {
  const histories = buildJobHistories(ledger);
  const { name, beside } = ledger.facts.level;
  return [
    ...INVARIANTS,
    ...(name === CRASH_POINT_LEVEL.name ? CRASH_POINT_INVARIANTS : []),
    ...(beside === undefined ? [] : MIXED_VERSION_INVARIANTS),
  ].map((invariant) => invariant(ledger, histories));
}
