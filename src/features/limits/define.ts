/**
 * Limits on the jobs that run or start, for a whole queue or for each limit key. This file checks what an app declares
 * (`define/queue-limits.ts`). From here a limit goes through these files:
 *
 * - `worker.ts` makes a `ClaimLimit` of it, and holds claims back while the last answer says that no job may start.
 * - `sql.ts` holds the limits of a queue in each claim, and tells drains and resting workers when a job may start.
 * - `turns-sql.ts` holds the limit of each limit key, and `turns-plan.ts` decides when such a claim leaves.
 * - `survey-sql.ts` finds where such claims begin behind an old snapshot, and `survey-plan.ts` decides when.
 * - `operate.ts` shows how far a limit is used.
 *
 * A further limit for each limit key, such as a rate, is a field of `KeyLimit` and is checked in `checkKeyLimit`. What it has to
 * remember belongs in the queue's row (`schema/limits.ts`). The head of `turns-sql.ts` names the parts of the claim that it needs.
 */
import { checkInteger, invalidOption, isObject, refuseUnknownOptions } from "../../base/options.js";
import type { JobMap } from "../../define/job-definition.js";
import {
  HIGHEST_LIMIT,
  type KeyLimit,
  type QueueLimit,
  type QueueLimits,
} from "../../define/queue-limits.js";
import { QueueError } from "../../errors.js";

const DAY_MS = 86_400_000;

/** @throws {QueueError} `INVALID_OPTION` when a limit is not valid, or no definition names its queue. */
export function checkLimits(limits: QueueLimits = {}, jobs: JobMap): QueueLimits {
  if (!isObject(limits)) throw invalidOption("createQueue(): limits", "an object", limits);
  const queues = new Set(Object.values(jobs).map(({ queue }) => queue));
  const checked = Object.entries(limits).map(([queue, limit]) => {
    if (!queues.has(queue))
      throw new QueueError(
        "INVALID_OPTION",
        `createQueue(): limits names queue ${JSON.stringify(queue.slice(0, 128))}, which no job has. Known are ${[...queues].join(", ")}.`,
      );
    return [queue, checkLimit(`createQueue(): limits.${queue}`, limit)] as const;
  });
  const all = Object.freeze(Object.fromEntries(checked));
  checkLimitKeys(all, jobs);
  return all;
}

/** A limit key without `perKey` would do nothing, and so would `perKey` without a limit key. */
function checkLimitKeys(limits: QueueLimits, jobs: JobMap): void {
  const keyed = new Set<string>();
  for (const [name, { queue, limitKey }] of Object.entries(jobs)) {
    if (limitKey === undefined) continue;
    keyed.add(queue);
    if (limits[queue]?.perKey === undefined)
      throw new QueueError(
        "INVALID_OPTION",
        `createQueue(): job "${name}" has a limitKey, but queue "${queue}" no limit for each key. Add limits: { "${queue}": { perKey: { running: 3 } } }.`,
      );
  }
  for (const [queue, { perKey }] of Object.entries(limits))
    if (perKey !== undefined && !keyed.has(queue))
      throw new QueueError(
        "INVALID_OPTION",
        `createQueue(): limits.${queue}.perKey needs a job of this queue that has a limitKey. Add limitKey to its defineJob().`,
      );
}

function checkLimit(option: string, limit: QueueLimit): QueueLimit {
  refuseUnknownOptions(option, limit, ["running", "starts", "perKey", "waiting"]);
  const { starts, perKey, waiting } = limit;
  // Each claim reads the jobs that run, to count those of each limit key.
  const { running = perKey && HIGHEST_LIMIT } = limit;
  if ([running, starts, waiting].every((part) => part === undefined))
    throw new QueueError(
      "INVALID_OPTION",
      `${option} limits nothing. Give it running, starts, perKey or waiting.`,
    );
  if (running !== undefined) checkInteger(`${option}.running`, running, 1, HIGHEST_LIMIT);
  if (perKey !== undefined) checkKeyLimit(`${option}.perKey`, perKey, running);
  if (starts !== undefined) {
    refuseUnknownOptions(`${option}.starts`, starts, ["count", "perMs"]);
    checkInteger(`${option}.starts.count`, starts.count, 1, HIGHEST_LIMIT);
    checkInteger(`${option}.starts.perMs`, starts.perMs, 1, DAY_MS);
  }
  checkBacklogLimit(`${option}.waiting`, waiting);
  return Object.freeze({
    running,
    waiting,
    starts: starts && Object.freeze({ ...starts }),
    perKey: perKey && Object.freeze({ ...perKey }),
  });
}

function checkKeyLimit(option: string, limit: KeyLimit, highest = HIGHEST_LIMIT): void {
  refuseUnknownOptions(option, limit, ["running"]);
  checkInteger(`${option}.running`, limit.running, 1, highest);
}

function checkBacklogLimit(option: string, limit: QueueLimit["waiting"]): void {
  if (limit !== undefined && typeof limit?.createGuard !== "function")
    throw invalidOption(option, "what atMost({ jobs, bytes }) gives", limit);
}
