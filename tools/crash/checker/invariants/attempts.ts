import type { AuditEntry } from "../../ledger/entries.js";
import type { Ledger } from "../../ledger/read-ledger.js";
import type { JobKind } from "../../plan/workload.js";
import { isRequeue, type JobHistory } from "../history.js";
import { type InvariantResult, startInvariantCheck } from "../verdict.js";

type Histories = ReadonlyMap<number, JobHistory>;

/** Invariant I5: every done job ran, and no job exceeded its maximum attempts. */
export function checkAttemptLimits({ attempts }: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "I5",
    "every done job has started, and no job exceeds its maximum attempts",
  );
  const processed = new Set(
    attempts.flatMap((entry) => (entry.what === "start" ? [entry.jobId] : [])),
  );
  for (const job of histories.values()) {
    const done = job.ending === "done" || job.ending === "removed";
    check.record(done && !processed.has(job.jobId) && `job ${job.jobId} is done and never started`);
    const lives = 1 + job.audit.filter(isRequeue).length;
    const limit = (job.audit[0]?.new?.maxAttempts ?? 0) * lives;
    const refunded = job.audit.filter((entry) => refundsAttempt(entry) && !isRequeue(entry)).length;
    check.record(
      job.starts.length > limit + refunded &&
        `${job.kind} job ${job.jobId} started ${job.starts.length} times, ${limit} attempts were allowed and ${refunded} refunded`,
    );
  }
  return check.verdict();
}

/** A release or a snooze does not consume an attempt. */
const refundsAttempt = ({ old, new: now }: AuditEntry): boolean =>
  old !== null && now !== null && now.attempts < old.attempts;

/** The job kinds that are meant to fail, each with the reason. */
const EXPECTED_FAILURES: Readonly<Record<string, string>> = {
  poison: "kills its process",
  hanging: "times out",
  late: "misses its deadline",
  hopeless: "throws FailJob",
  "broken-leaf": "throws FailJob",
};

export const isMeantToFail = (kind: JobKind): boolean => kind in EXPECTED_FAILURES;

/** Invariant I16: only jobs that are meant to fail do so, even next to a poison job. */
export function checkOnlyExpectedJobsFail(_ledger: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "I16",
    "only jobs that are meant to fail do so, even next to a poison job",
  );
  for (const job of histories.values()) {
    const doomed = isMeantToFail(job.kind);
    check.record(
      (job.ending === "failed" && !doomed && `${job.kind} job ${job.jobId} failed`) ||
        (job.ending !== "failed" &&
          job.ending !== "open" &&
          // The job may be cancelled before it can fail. Invariants I9 and C1 cover that case.
          job.ending !== "cancelled" &&
          doomed &&
          `${job.kind} job ${job.jobId} is ${job.ending}, though it ${EXPECTED_FAILURES[job.kind]}`),
    );
  }
  return check.verdict();
}

/** Invariant I17: handlers receive the payload unchanged, even with unusual characters. */
export function checkPayloadsIntact({ attempts, orders }: Ledger): InvariantResult {
  const check = startInvariantCheck(
    "I17",
    "a handler receives exactly the payload that was enqueued",
  );
  for (const entry of attempts) {
    if (entry.what === "mismatch")
      check.record(`the payload of job number ${entry.no} was altered`);
    if (entry.what === "start" && orders.get(entry.no)?.kind === "nasty") check.record(false);
  }
  return check.verdict();
}
