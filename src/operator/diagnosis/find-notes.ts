/** The rules of the fuller reading. What they find is only a note, until an alarm confirms it. */

import { hasErrored, isDelayed } from "../../admin/alarms/describe.js";
import { requeueOr } from "../../admin/alarms/find-alarms.js";
import { type Incident, type JobSet, toNote, toPauseNote } from "../../admin/alarms/incident.js";
import type { JobCounts } from "../../admin/counts/count-jobs-sql.js";
import { isNeverDue } from "../../feature-admin/format.js";
import { type HeldUpKey, MAX_COUNTED_JOBS } from "../../features/ordering/admin.js";
import { hasUnreadJobs, selectDueOfName, selectJobs, widenToBacklogs } from "./job-sets.js";
import type { Reading } from "./reading.js";

/** A worker with a free slot normally recovers an expired lease within seconds. */
const LOST_AFTER_MS = 60_000;

export const hasWaitingJobs = ({ due, lost }: JobCounts): boolean => due + lost > 0;

const selectWaitingJobs = (reading: Reading, names: readonly JobCounts[]): readonly JobSet[] => [
  ...selectJobs(reading, names, "due"),
  ...selectJobs(reading, names, "lost"),
];

export function findNotes(reading: Reading): readonly Incident[] {
  const { now, counts, unserved, pausedQueues, pausedJobs, blockedKeys } = reading;
  const served = counts.filter((count) => !unserved.includes(count) && !count.isPaused);
  return [
    ...findUnserved(reading),
    ...pausedQueues.flatMap((pause) => {
      const names = counts.filter(({ queue }) => queue === pause.queue);
      const jobs = selectWaitingJobs(reading, names);
      return jobs.length > 0 ? toPauseNote(pause, jobs) : [];
    }),
    // Every view lists the paused queues, but only its note shows a paused name without jobs.
    ...pausedJobs.map((pause) => toPauseNote(pause, selectDueOfName(reading, pause.name))),
    ...blockedKeys.map((key) => toBlockedKeyNote(key, now)),
    ...served.flatMap((count) => {
      const { queue, name, oldestLostAt: since } = count;
      if (since === null || Number(now) - Number(since) <= LOST_AFTER_MS) return [];
      return toNote({ cause: "lost", queue, name, since }, selectJobs(reading, [count], "lost"));
    }),
    ...served.flatMap(({ queue, name, unreadable }) => {
      if (unreadable === 0) return [];
      const filter = { status: "queued", phase: "unreadable", queue, name } as const;
      const count = { jobs: unreadable, isAtLeast: hasUnreadJobs(reading, queue) };
      return toNote({ cause: "unreadable", queue, name }, [{ filter, count }]);
    }),
  ];
}

/** A pause has its own note, and jobs that are not due need no worker yet. */
function findUnserved(reading: Reading): readonly Incident[] {
  const { unserved, workers, hasWorkers } = reading;
  const names = unserved.filter((count) => hasWaitingJobs(count) && !count.isPaused);
  if (names.length > 0 && !hasWorkers) {
    const jobs = selectWaitingJobs(reading, widenToBacklogs(reading, names));
    return [toNote({ cause: "unserved", hasHandler: false }, jobs)];
  }
  return names.map((count) => {
    const { queue, name } = count;
    const hasHandler = workers.some((each) => each.isAlive && each.names.includes(name));
    const jobs = selectWaitingJobs(reading, [count]);
    return toNote({ cause: "unserved", queue, name, hasHandler }, jobs);
  });
}

function toBlockedKeyNote(key: HeldUpKey, now: Date): Incident {
  const { queue, waiting, head } = key;
  const { id, name, status, availableAt } = head;
  const filter = { status: "queued", queue, behind: id } as const;
  const count = { jobs: waiting, isAtLeast: waiting >= MAX_COUNTED_JOBS };
  const jobs = waiting > 0 ? [{ filter, count }] : [];
  const job = { queue, name, id, key };
  if (status === "failed")
    return toNote({ cause: "key_held", ...job }, jobs, ...requeueOr("skip", id));
  // A sleep or a delay is intended, so only a retry gets the advice to hurry.
  if (!hasErrored(head) || isNeverDue(availableAt) || !isDelayed(availableAt, now))
    return toNote({ cause: "blocked", ...job }, jobs);
  return toNote({ cause: "blocked", ...job }, jobs, { command: "run-now", target: id });
}
