import { PREVIOUS_VERSION } from "../../../../test/compatibility/versions.js";
import type { Ledger } from "../../ledger/read-ledger.js";
import { getOldReleaseProcesses, isClaim, type JobHistory } from "../history.js";
import { type InvariantResult, startInvariantCheck } from "../verdict.js";

type Histories = ReadonlyMap<number, JobHistory>;

/** Invariant V3: after a rollback, the previous release finishes all jobs by itself. */
export function checkRollbackFinishesJobs({ facts }: Ledger): InvariantResult {
  const check = startInvariantCheck(
    "V3",
    `${PREVIOUS_VERSION} alone finishes every job that is unfinished at the rollback`,
  );
  const { open = [], left = [] } = facts.rollback ?? {};
  for (const jobId of open) check.record(left.includes(jobId) && `job ${jobId} never finished`);
  return check.verdict();
}

/** Invariant V4: some jobs pass between the two versions. Otherwise the run would prove nothing. */
export function checkJobsCrossVersions(ledger: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "V4",
    "each version runs plain jobs, jobs with a limit key and jobs with steps that the other has enqueued or begun",
  );
  const old = getOldReleaseProcesses(ledger);
  const crossings = new Set<string>();
  for (const { kind, audit } of histories.values()) {
    const sides = audit
      .filter((entry) => entry.op === "INSERT" || isClaim(entry))
      .map(({ who }) => old.has(who));
    for (const isOld of sides.filter((side, index) => index > 0 && side !== sides[index - 1]))
      crossings.add(`${kind} ${isOld}`);
  }
  for (const kind of ["effect", "limited", "durable"])
    for (const isOld of [true, false])
      check.record(
        !crossings.has(`${kind} ${isOld}`) &&
          `no ${kind} job was handed over to ${isOld ? PREVIOUS_VERSION : "this version"}`,
      );
  return check.verdict();
}

/** Invariant V5: a debounced job runs with its latest payload, whichever version wrote the row. */
export function checkDebouncedPayloads(_ledger: Ledger, histories: Histories): InvariantResult {
  const check = startInvariantCheck(
    "V5",
    "a debounced job runs with the last payload that it was given",
  );
  for (const { jobId, kind, audit, starts } of histories.values()) {
    if (kind !== "debounced") continue;
    const latest = audit.at(-1)?.no;
    for (const { no } of starts)
      check.record(
        no !== latest && `job ${jobId} ran with payload ${no}, but its latest payload is ${latest}`,
      );
  }
  return check.verdict();
}
