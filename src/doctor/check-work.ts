import { shellWord } from "../admin/shell-word.js";
import { stuckWork, type Work } from "../admin/stuck-work.js";
import { lengthText } from "../admin/time-texts.js";
import type { JobCounts } from "../queries/operate/count-jobs.js";
import type { StoredWorker } from "../queries/operate/list-workers.js";
import type { StoredSchedule } from "../queries/schedules/schedule-controls.js";
import { type Finding, listText } from "./finding.js";

/** Checks whether workers run the jobs, and in time. */
export function checkWork(work: Work): readonly Finding[] {
  const stuck = stuckWork(work);
  const found = [
    nobodyServes(stuck.unserved, work.workers),
    lost(stuck.lost),
    unreadable(stuck.unreadable),
    late(stuck.late, work.now),
    paused(stuck.paused),
    overdueSchedules(stuck.overdue),
  ];
  return found.filter((finding) => finding !== undefined);
}

const nameText = ({ queue, name }: JobCounts): string => `"${name}" in queue "${queue}"`;

function nobodyServes(
  unserved: readonly JobCounts[],
  workers: readonly StoredWorker[],
): Finding | undefined {
  if (unserved.length === 0) return undefined;
  const isLate = unserved.some(({ due, lost }) => due + lost > 0);
  const alive = workers.filter(({ isAlive }) => isAlive).length;
  return {
    level: isLate ? "error" : "warning",
    check: "workers",
    fact: `${isLate ? "Jobs wait" : "Jobs are to run later"}, and no worker that is alive serves them: ${listText(unserved.map(nameText))}.`,
    remedy:
      alive === 0
        ? "Start a worker. (Drains, and workers behind a pooler, cannot be seen here.)"
        : `Workers that are alive: ${alive}. One of them must have these names in its registry and serve these queues. If the jobs are no longer needed, cancel them.`,
  };
}

function lost(left: readonly JobCounts[]): Finding | undefined {
  if (left.length === 0) return undefined;
  return {
    level: "warning",
    check: "lost_jobs",
    fact: `The leases of jobs ran out more than a minute ago, and no worker has taken them over: ${listText(left.map(nameText))}.`,
    remedy:
      "Either no worker has a free slot, or these jobs kill their workers. Look at one: drizzle-queue jobs --status running",
  };
}

function unreadable(left: readonly JobCounts[]): Finding | undefined {
  if (left.length === 0) return undefined;
  return {
    level: "warning",
    check: "payloads",
    fact: `Jobs have a payload that does not fit the schema of the workers that have tried them: ${listText(left.map(nameText))}.`,
    remedy:
      "If a deploy is under way, finish it. Otherwise run workers whose schema accepts these payloads, or correct the rows. After a day the jobs fail. List them: drizzle-queue jobs --status queued",
  };
}

function late(waiting: readonly JobCounts[], now: Date): Finding | undefined {
  if (waiting.length === 0) return undefined;
  const longest = Math.max(...waiting.map(({ oldestDueAt }) => Number(now) - Number(oldestDueAt)));
  return {
    level: "hint",
    check: "backlog",
    fact: `Jobs have been due for up to ${lengthText(longest)}: ${listText(waiting.map(nameText))}.`,
    remedy:
      "Add workers, or raise their concurrency, or the limit of the queue if it has one. What occupies them: drizzle-queue jobs --status running",
  };
}

function paused(waiting: readonly JobCounts[]): Finding | undefined {
  if (waiting.length === 0) return undefined;
  const queues = [...new Set(waiting.map(({ queue }) => queue))];
  return {
    level: "hint",
    check: "paused_queues",
    fact: `Jobs wait in queues that are paused: ${listText(queues)}.`,
    remedy: `Once the reason is gone: drizzle-queue resume-queue ${shellWord(queues[0] ?? "")}`,
  };
}

function overdueSchedules(overdue: readonly StoredSchedule[]): Finding | undefined {
  if (overdue.length === 0) return undefined;
  return {
    level: "warning",
    check: "schedules",
    fact: `Schedules were due, and no job was enqueued for them: ${listText(overdue.map(({ name }) => name))}.`,
    remedy: "Start a scheduler. If they are no longer in the code, delete their rows.",
  };
}
