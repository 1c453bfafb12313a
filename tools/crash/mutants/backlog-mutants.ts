import type { Mutant } from "./mutant.js";

const EVERY_KIND = "counts and rejects every kind of job, without aborting the transaction";

/**
 * Mutants of backlog limits. `shownBy` names the case in test/features/backlog/backlog-cases.ts
 * that catches each.
 */
export const BACKLOG_MUTANTS = [
  {
    name: "a rejected job is inserted",
    changes: [["${mayWrite}${guardsPassSql()}", "${mayWrite}"]],
    shownBy: EVERY_KIND,
  },
  {
    name: "blocked jobs do not count toward the backlog",
    changes: [["scanQueuedSql(isBlocked(), queue,", 'scanQueuedSql("false", queue,']],
    shownBy: EVERY_KIND,
  },
  {
    name: "running jobs count toward the backlog",
    changes: [['${index} «and ${hasStatus("queued")}»', ""]],
    shownBy: "does not count running jobs",
  },
  {
    name: "a rejected batch replaces a debounced job",
    changes: [["guardsPassSql() + isComplete", "isComplete"]],
    shownBy: "writes nothing if an enqueueMany exceeds the limit",
  },
  {
    name: "a duplicate idempotency key needs backlog capacity",
    changes: [["guard.ctes(newJobs,", "guard.ctes(`${source} where true`,"]],
    shownBy: "accepts duplicate and debounced enqueues when the backlog is full",
  },
  {
    name: "a process ignores enqueues by other processes",
    changes: [["Math.max(latestId, highestId)", "0"]],
    shownBy: "exceeds the limit by at most one enqueue per other process",
  },
  {
    name: "in-flight enqueues reserve no capacity",
    changes: [["addSizes(addedLocally, inFlight)", "addedLocally"]],
    shownBy: "enforces the limit for concurrent enqueues",
  },
  {
    name: "payload size is estimated at one byte per character",
    changes: [["6 * payload.length", "payload.length"]],
    shownBy: "limits bytes",
  },
] as const satisfies readonly (Pick<Mutant, "name" | "changes"> & { shownBy: string })[];
