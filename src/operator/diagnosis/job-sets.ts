/** Turns the counts of job names into filters that list exactly the jobs that are counted. */

import type { JobSet } from "../../admin/alarms/incident.js";
import { earliestDueAt } from "../../admin/alarms/incident.js";
import { addCounts, type Count, exactly } from "../../admin/counts/count.js";
import type { JobCounts } from "../../admin/counts/count-jobs-sql.js";
import type { QueueCounts } from "./queue-counts.js";

type Counted = Pick<QueueCounts, "counts" | "queues">;

/** Whether some due jobs of the queue were not read, so that it may have more of any name. */
export const hasUnreadJobs = ({ queues }: Counted, queue: string): boolean =>
  queues.some((each) => each.queue === queue && each.names.some(({ due }) => due.isAtLeast));

/** Adds the unpaused names of each queue whose total is known, but not how it divides among them. */
export const widenToBacklogs = (counted: Counted, names: readonly JobCounts[]): JobCounts[] =>
  counted.counts.filter(
    (each) =>
      names.includes(each) ||
      (!each.isPaused &&
        names.some(({ queue }) => queue === each.queue) &&
        hasUnreadJobs(counted, each.queue)),
  );

/** Selects the due or lost jobs of `names` with few filters: all queues, whole queues, or names. */
export function selectJobs(
  counted: Counted,
  names: readonly JobCounts[],
  phase: "due" | "lost",
): readonly JobSet[] {
  const all = counted.counts.filter((each) => each[phase] > 0);
  const chosen = all.filter((each) => names.includes(each));
  const state = { status: phase === "due" ? "queued" : "running", phase } as const;
  const toSet = (of: readonly JobCounts[], subject: object, due: Count): JobSet =>
    phase === "due"
      ? { filter: { ...state, ...subject }, count: due, oldestDueAt: earliestDueAt(of) }
      : { filter: { ...state, ...subject }, count: addCounts(of.map(({ lost }) => exactly(lost))) };
  const sets = counted.queues.flatMap(({ queue, due }) => {
    const own = chosen.filter((each) => each.queue === queue);
    // This is called for each late queue, so the other queues must cost little.
    if (own.length === 0) return [];
    const ofQueue = all.filter((each) => each.queue === queue);
    if (own.length === ofQueue.length) return toSet(own, { queue }, due);
    const isAtLeast = hasUnreadJobs(counted, queue);
    return own.map((each) =>
      toSet([each], { queue, name: each.name }, { jobs: each.due, isAtLeast }),
    );
  });
  const isAll = sets.length > 1 && chosen.length === all.length;
  return isAll ? [toSet(all, {}, addCounts(sets.map(({ count }) => count)))] : sets;
}

/** Selects the due jobs of one name in all queues. Their backlog may hide those of other names. */
export function selectDueOfName({ counts, queues }: Counted, name: string): readonly JobSet[] {
  const isOwn = (each: { readonly name: string }): boolean => each.name === name;
  const count = addCounts(queues.flatMap(({ names }) => names.filter(isOwn).map(({ due }) => due)));
  const filter = { status: "queued", phase: "due", name } as const;
  return count.jobs > 0
    ? [{ filter, count, oldestDueAt: earliestDueAt(counts.filter(isOwn)) }]
    : [];
}
