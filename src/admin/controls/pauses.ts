/** The admin methods that pause and resume queues and job names. */

import { checkString } from "../../base/options.js";
import type { PgExecutor } from "../../db/executor.js";
import { allJobNames, currentJobName } from "../../define/earlier-names.js";
import { usageError } from "../../errors.js";
import {
  type AdminQueueConfig,
  toExecutor,
  toWriteExecutor,
} from "../../feature-admin/arguments.js";
import { listPauses, type PausedJobs, type PausedQueue } from "../../feature-admin/pauses.js";
import {
  type PauseJobsResult,
  type PauseResult,
  pauseJobs,
  pauseQueue,
  resumeJobs,
  resumeQueue,
} from "./sql.js";

export interface PauseAdmin<N extends string = string> {
  /**
   * Pauses a queue: no worker claims its jobs until it is resumed, even after a restart.
   *
   * Jobs can still be enqueued, and running handlers continue. Workers release prefetched jobs when
   * they notice the pause: within a second or two, or at their next claim if they are behind a
   * transaction pooler. This call waits for any open transaction that is pausing or resuming the
   * same queue.
   *
   * @throws {QueueError} `INVALID_OPTION` if `queue` is not a name of 1 to 128 bytes. Database
   * errors propagate.
   */
  readonly pauseQueue: (db: PgExecutor, queue: string) => Promise<PauseResult>;

  /**
   * Resumes a paused queue and wakes workers. A queue that a handler has throttled, by throwing
   * `SnoozeJob` with the `throttle` option, stays throttled: see `listThrottles` and
   * `clearThrottle`.
   *
   * @returns Whether the queue was paused.
   * @throws {QueueError} `INVALID_OPTION` if `queue` is not a name of 1 to 128 bytes. Database
   * errors propagate.
   */
  readonly resumeQueue: (db: PgExecutor, queue: string) => Promise<boolean>;

  /** Lists the paused queues, sorted by name. */
  readonly listPausedQueues: (db: PgExecutor) => Promise<readonly PausedQueue[]>;

  /**
   * Pauses a job name and its `earlierNames`, in every queue and for every tenant. It works like
   * `pauseQueue`, but the other jobs of those queues keep running, unless they wait behind a paused
   * job with their ordering key. Deadlines keep counting.
   *
   * @throws {QueueError} `INVALID_OPTION` if `name` is not a name of 1 to 128 bytes, or in a
   * tenant's request, unless the admin has `allTenants`. Database errors propagate.
   */
  pauseJobs(db: PgExecutor, name: N): Promise<PauseJobsResult>;

  /**
   * Resumes a paused job name, which the app need not still define, and wakes workers.
   *
   * @returns Whether the name was paused.
   * @throws {QueueError} as `pauseJobs` does.
   */
  resumeJobs(db: PgExecutor, name: N | (string & {})): Promise<boolean>;

  /** Lists the paused job names, sorted. A renamed job is listed under each of its names. */
  readonly listPausedJobs: (db: PgExecutor) => Promise<readonly PausedJobs[]>;
}

export function pauseAdmin({ tables, jobs, callerTenant }: AdminQueueConfig): PauseAdmin {
  /** Each name gets a row, so that neither a claim nor a report needs the job's definition. */
  const toNames = (method: string, name: string): readonly string[] => {
    checkString(`${method}(): name`, name);
    if (callerTenant === undefined) return allJobNames(jobs, currentJobName(jobs, name));
    throw usageError(
      `${method}() affects every tenant, so a tenant's request may not call it. In a route that only your staff can reach, use createAdmin({ queue, allTenants: true }).`,
    );
  };
  return {
    async pauseQueue(db, name) {
      checkString("pauseQueue(): queue", name);
      const isDefined = Object.values(jobs).some(({ queue }) => queue === name);
      return pauseQueue(toWriteExecutor("pauseQueue", db), tables, name, isDefined);
    },
    async resumeQueue(db, name) {
      checkString("resumeQueue(): queue", name);
      return resumeQueue(toWriteExecutor("resumeQueue", db), tables, name);
    },
    async pauseJobs(db, name) {
      const names = toNames("pauseJobs", name);
      const isDefined = names.some((each) => Object.hasOwn(jobs, each));
      return pauseJobs(toWriteExecutor("pauseJobs", db), tables, names, isDefined);
    },
    resumeJobs: async (db, name) =>
      resumeJobs(toWriteExecutor("resumeJobs", db), tables, toNames("resumeJobs", name)),
    listPausedQueues: async (db) =>
      (await listPauses(toExecutor("listPausedQueues", db), tables)).pausedQueues,
    listPausedJobs: async (db) =>
      (await listPauses(toExecutor("listPausedJobs", db), tables)).pausedJobs,
  };
}
