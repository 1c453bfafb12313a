/**
 * The fuller reading, for `doctor`, `status` and the overview. It finds the causes and the jobs of
 * the cheap reading's alarms, and adds notes. It never adds or removes an alarm (ADR 0073).
 */

import { listAlarmTables } from "../../admin/alarms/find-alarms.js";
import { type Cause, compareUrgency, type Incident, toNote } from "../../admin/alarms/incident.js";
import type { Executor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { addFailingJobs } from "./failing-jobs.js";
import { findNotes } from "./find-notes.js";
import { findLateQueues } from "./late-queues.js";
import type { Reading } from "./reading.js";
import { surveyWaitingJobs, type WaitingSurvey } from "./survey-waiting-sql.js";

/**
 * Returns the incidents of a reading, the most urgent first. It reads more only for those that need it.
 *
 * @param survey Saves a statement if the caller has one.
 */
export async function diagnose(
  executor: Executor,
  tables: TableNames,
  reading: Reading,
  survey?: WaitingSurvey,
): Promise<readonly Incident[]> {
  const { ungranted, hiddenRows, surveyLimits } = reading;
  const hidden = listAlarmTables(tables).filter(
    (table) => ungranted.includes(table) || hiddenRows?.filtered.includes(table),
  );
  const failing = reading.incidents.filter((each) => each.cause === "failing");
  const explainFailing = async (): Promise<readonly Incident[]> =>
    addFailingJobs(
      executor,
      tables,
      failing,
      survey ?? (await surveyWaitingJobs(executor, tables, surveyLimits)),
    );
  const [lateQueues, failingNames] = await Promise.all([
    findLateQueues(executor, tables, reading),
    failing.length > 0 ? explainFailing() : [],
  ]);
  const incidents = [
    ...(hidden.length > 0 ? [toNote({ cause: "hidden", tables: hidden }, [])] : []),
    ...findNotes(reading),
    ...lateQueues,
  ];
  for (const alarm of reading.incidents)
    if (alarm.cause !== "failing") addAlarm(incidents, refineSchedule(alarm, reading));
  return [...incidents, ...failingNames].toSorted(compareUrgency);
}

const OWN_REASONS = ["unserved", "lost", "unreadable"] as const;
const BEHIND = ["limited", "due"] as const;

/**
 * The notes that can be about the same jobs as an alarm. One that knows the cause `better` becomes
 * the alarm. One that the alarm `explains` only gives it its jobs.
 */
const OVERLAPS: Partial<Record<Cause, Partial<Record<"better" | "explains", readonly Cause[]>>>> = {
  late: { better: [...OWN_REASONS, ...BEHIND, "held"] },
  unfinished: { better: [...OWN_REASONS, "paused", ...BEHIND, "held"] },
  hung: { better: OWN_REASONS, explains: BEHIND },
  cut_off: { better: OWN_REASONS, explains: BEHIND },
  crashing: { explains: ["lost"] },
  paused: { better: ["paused"] },
  key_held: { better: ["key_held"] },
};

function addAlarm(incidents: Incident[], alarm: Incident): void {
  // What delays the waiting jobs of a queue does not explain one that hangs or keeps snoozing.
  const isApart = alarm.cause === "unfinished" && ["running", "snoozed"].includes(alarm.state);
  const { better = [], explains = [] } = (!isApart && OVERLAPS[alarm.cause]) || {};
  const related = incidents.filter(
    ({ queue = alarm.queue, name = alarm.name }) => queue === alarm.queue && name === alarm.name,
  );
  const cause = [...better, ...explains].find((each) => related.some((it) => it.cause === each));
  const same = related.filter((each) => each.cause === cause);
  if (same.length === 0) incidents.push(alarm);
  for (const note of same)
    incidents[incidents.indexOf(note)] = better.includes(note.cause)
      ? { ...note, isAlarm: true }
      : { ...alarm, jobs: note.jobs };
}

/**
 * Schedulers do not register, so removing an app's only schedule looks like a scheduler that is
 * down. If workers are running, it counts as removed once it is overdue by this long.
 */
const ASSUME_REMOVED_AFTER_MS = 7 * 86_400_000;

function refineSchedule(incident: Incident, { hasWorkers }: Reading): Incident {
  if (incident.cause !== "schedule_overdue" || incident.state !== "stopped") return incident;
  const isAbandoned = hasWorkers && incident.overdueMs > ASSUME_REMOVED_AFTER_MS;
  return isAbandoned ? { ...incident, state: "abandoned" } : incident;
}
