/** Finds the queues that workers serve but are behind with, and why their jobs wait. */

import { type Incident, type JobSet, NOTE_AFTER_MS, toNote } from "../../admin/alarms/incident.js";
import { findWaitCauses, type WaitCause } from "../../admin/alarms/wait-cause.js";
import type { JobCounts } from "../../admin/counts/count-jobs-sql.js";
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { IS_LIMIT_APPLIED_SQL } from "../../features/limits/applied-sql.js";
import {
  KEY_USAGE_SQL,
  type LimitUsageJson,
  parseLimitUsage,
  QUEUE_USAGE_SQL,
} from "../../features/limits/state-sql.js";
import { epochMsToDate } from "../../row/read.js";
import { displayLimitKeySql, hasNoLease, isDue, isReady } from "../../row/states.js";
import { hasUnreadJobs, selectJobs, widenToBacklogs } from "./job-sets.js";
import type { Reading } from "./reading.js";

interface LateQueue {
  readonly queue: string;
  readonly usage: LimitUsageJson;
  /** False if the app has removed the limit in `usage`. */
  readonly isApplied: boolean | null;
  /** The first due jobs of each throttled key, and those of all other keys together. */
  readonly groups: readonly {
    readonly heldKey: string | null;
    /** This and the count are for the limit key of the oldest job, if it has one. */
    readonly usage: LimitUsageJson | null;
    readonly jobs: number;
    readonly isAtLeast: boolean;
    readonly oldestMs: number | string;
  }[];
}

type Group = LateQueue["groups"][number];

const READ_QUEUE_DELAYS = statement(
  "read_queue_delays",
  withoutJit(
    `
  select json_build_object('queue', late.queue, 'usage', (select ${QUEUE_USAGE_SQL} from (select late.queue) as target),
  'isApplied', (select ${IS_LIMIT_APPLIED_SQL} from {limits} as queue_row where queue_row.queue = late.queue), 'groups', array(
    select json_build_object('heldKey', held_key, 'usage', case when key is not null then ${KEY_USAGE_SQL} end,
      'jobs', jobs, 'isAtLeast', is_cut, 'oldestMs', date_part('epoch', since) * 1000::float8)
    from (
      select late.queue, case when key = any(late.held) then key end as held_key, (array_agg(key order by since, id))[1] as key,
        (array_agg(key_jobs order by since, id))[1] as jobs, bool_or(bool_or(is_last)) over () as is_cut, min(since) as since
      from (select *, count(*) over (partition by key) as key_jobs from generate_series(0, 9) as level (priority) cross join lateral (
        select *, row_number() over () = late.depth as is_last from (
          select id, ${displayLimitKeySql()} as key, greatest(available_at, started_at) as since from {jobs}
          where queue = late.queue and priority = level.priority and ${isReady()} and ${isDue()} and ${hasNoLease()}
          order by available_at, id limit late.depth
        ) as first
      ) as job) as job group by held_key
    ) as target order by jobs desc
  ))::text as found
  from jsonb_to_recordset($queues::text::jsonb) as late (queue text, held text[], depth int)`,
    "found",
  ),
);

/** A queue whose alarm comes sooner than a note needs its cause and its jobs by then. */
function isLate({ now, rules }: Reading, queue: string, dueAt: Date | null): boolean {
  const alarmMs = rules.lateMsByQueue.get(queue) ?? rules.lateMs;
  return dueAt !== null && Number(now) - Number(dueAt) > Math.min(NOTE_AFTER_MS, alarmMs);
}

export async function findLateQueues(
  executor: Executor,
  tables: TableNames,
  reading: Reading,
): Promise<readonly Incident[]> {
  const { counts, unserved, throttles } = reading;
  const served = counts.filter(
    (each) => each.due > 0 && !each.isPaused && !unserved.includes(each),
  );
  const late = served.filter(({ queue, oldestDueAt }) => isLate(reading, queue, oldestDueAt));
  if (late.length === 0) return [];
  const queues = [...new Set(late.map(({ queue }) => queue))].map((queue) => {
    const held = throttles.flatMap((each) => (each.queue === queue && each.limitKey) || []);
    // Only behind a throttled key can the oldest job that may start be far from the front.
    return { queue, held, depth: held.length > 0 ? reading.limit : 1 };
  });
  const rows = await executor.run(READ_QUEUE_DELAYS(tables, { queues: JSON.stringify(queues) }));
  return rows.flatMap((row) => {
    const found: LateQueue = JSON.parse(String(row["found"]));
    const isOwn = ({ queue }: JobCounts): boolean => queue === found.queue;
    return explainQueue(reading, found, served.filter(isOwn), late.filter(isOwn));
  });
}

const findCause = ({ now }: Reading, ...usage: (LimitUsageJson | null | undefined)[]): WaitCause =>
  findWaitCauses({ now, limits: usage.flatMap((each) => (each ? parseLimitUsage(each) : [])) })[0];

/** Each throttled key with late jobs is an incident of its own, and all other jobs are one. */
function explainQueue(
  reading: Reading,
  { queue, usage, isApplied, groups }: LateQueue,
  served: readonly JobCounts[],
  late: readonly JobCounts[],
): readonly Incident[] {
  const inForce = isApplied === false ? { ...usage, running: null, starts: null } : usage;
  const cause = findCause(reading, inForce, groups.find(({ heldKey }) => heldKey === null)?.usage);
  const select = (names: readonly JobCounts[]): readonly JobSet[] =>
    selectJobs(reading, widenToBacklogs(reading, names), "due");
  if (cause.reason === "held") return [toWaitNote({ queue }, cause, select(served))];
  const toKeyNote = (group: Group, wait: WaitCause, limitKey: string): Incident => {
    const filter = { status: "queued", phase: "due", queue, limitKey } as const;
    const count = { jobs: group.jobs, isAtLeast: group.isAtLeast };
    return toWaitNote({ queue }, wait, [
      { filter, count, oldestDueAt: epochMsToDate(group.oldestMs) },
    ]);
  };
  const lateGroups = groups.filter((each) => isLate(reading, queue, epochMsToDate(each.oldestMs)));
  const ofKeys = lateGroups.flatMap((each) =>
    each.heldKey === null ? [] : toKeyNote(each, findCause(reading, each.usage), each.heldKey),
  );
  if (ofKeys.length === 0) {
    const names = late.length > 1 ? served : late;
    const name = names.length === 1 && !hasUnreadJobs(reading, queue) ? names[0]?.name : undefined;
    return [toWaitNote({ queue, name }, cause, select(names))];
  }
  // No list leaves out the throttled keys, so the other jobs are counted only if one key delays them.
  const others = lateGroups
    .filter(({ heldKey }) => heldKey === null)
    .map((group) =>
      cause.reason === "limited" && cause.limitKey !== null
        ? toKeyNote(group, cause, cause.limitKey)
        : addDueList(toWaitNote({ queue }, cause, [])),
    );
  return [...ofKeys, ...others];
}

const addDueList = (note: Incident): Incident => {
  const options = { status: "queued", phase: "due", queue: note.queue };
  return { ...note, actions: [...note.actions, { command: "jobs", options }] };
};

function toWaitNote(
  subject: Readonly<{ queue: string; name?: string | undefined }>,
  wait: WaitCause,
  jobs: readonly JobSet[],
): Incident {
  if (wait.reason !== "held" && wait.reason !== "limited")
    return toNote({ cause: "due", ...subject }, jobs);
  const [target, options] = [subject.queue, { limitKey: wait.limitKey ?? undefined }];
  if (wait.reason === "held") {
    const evidence = { cause: "held", queue: target, ...wait } as const;
    return toNote(evidence, jobs, { command: "clear-throttle", target, options });
  }
  const raised = "running" in wait ? { running: "<n>" } : { starts: "<n>/<period>" };
  const action = { command: "set-limit", target, options: { ...options, ...raised } } as const;
  return toNote({ cause: "limited", ...subject, limit: wait }, jobs, action);
}
