/** Everything that the overview, `status` and the Workers page show, each as one read. */

import type { ProblemRules } from "../../admin/alarms/incident.js";
import { listFailures, type TenantFailures } from "../../admin/counts/failures-sql.js";
import { SUMMARY_PAGE } from "../../admin/counts/group-pages-sql.js";
import {
  describeUnregisteredWorkers,
  readUnregisteredRuns,
} from "../../admin/explain/worker-coverage.js";
import { checkFailuresFilter } from "../../admin/jobs/job-pages.js";
import { drizzleExecutor } from "../../db/executor.js";
import { joinReads } from "../../db/statements/join-reads.js";
import {
  type ActivityPeriod,
  type JobActivity,
  REPORT_PERIODS,
  readActivity,
  toJobActivity,
} from "../../features/activity/admin.js";
import { readLiveActivity } from "../../features/activity/live.js";
import { type Backlog, listBacklogs } from "../../features/backlog/admin.js";
import type { FullKey } from "../../features/limits/state-sql.js";
import { canReadTable } from "../../row/installed.js";
import { listFullJobPage, type ScannedJobPage } from "../lists/fill-page.js";
import type { AdminScope } from "../scope.js";
import { diagnose } from "./diagnose.js";
import {
  type CountOptions,
  NO_JOBS,
  type QueueCounts,
  readQueueCounts,
  SMALL_QUEUE_JOBS,
} from "./queue-counts.js";
import { type Reading, readQueues } from "./reading.js";
import { surveyWaitingJobs, type WaitingSurvey } from "./survey-waiting-sql.js";

export interface OverviewReading extends Reading {
  readonly survey: WaitingSurvey;
  readonly failures: TenantFailures;
  /** Unlike `lastHour`, it has the jobs that no worker has reported yet. Undefined without a grant. */
  readonly liveHour: readonly JobActivity[] | undefined;
}

/** Grouping failed jobs by error is ten times slower than counting them. */
const ERROR_GROUPS = { limit: 8, scanLimit: 10_000 };

export async function readOverviewData(
  scope: AdminScope,
  options: CountOptions,
  rules: ProblemRules,
): Promise<OverviewReading> {
  const [executor, tables] = [joinReads(drizzleExecutor(scope.db)), scope.tables];
  const [reading, failures, liveHour] = await Promise.all([
    readQueues(executor, tables, options, rules),
    listFailures(executor, tables, checkFailuresFilter({}, ERROR_GROUPS), true),
    canReadTable(executor, tables, "activity").then((isGranted) =>
      isGranted ? readLiveActivity(executor, tables, "hour") : undefined,
    ),
  ]);
  const survey = await surveyWaitingJobs(executor, tables, reading.surveyLimits);
  const incidents = await diagnose(executor, tables, reading, survey);
  return { ...reading, survey, failures, liveHour, incidents };
}

interface StatusOptions {
  /** The most jobs to count by name, in each queue and priority. */
  readonly limit: number | undefined;
  readonly period: ActivityPeriod;
  /** Whether to list the largest groups of retries, instead of a summary of them. */
  readonly listsAllRetries: boolean;
}

export interface StatusReading extends Reading {
  readonly survey: WaitingSurvey;
  readonly backlogs: readonly Backlog[];
  readonly fullKeys: readonly FullKey[];
  readonly period: ActivityPeriod;
  readonly activity: readonly JobActivity[];
}

export async function readStatus(
  scope: AdminScope,
  { limit, period, listsAllRetries }: StatusOptions,
): Promise<StatusReading> {
  const { admin, db, tables } = scope;
  const executor = joinReads(drizzleExecutor(db));
  const reading = await readQueues(executor, tables, {
    failedLimit: 1_000_000,
    depth: "names",
    chooseLimit: (allowed) => limit ?? Math.max(SMALL_QUEUE_JOBS, allowed),
  });
  const { counts, waits, lastHour } = reading;
  const backlogs = await listBacklogs(executor, tables, reading.limit, waits);
  const survey = await surveyWaitingJobs(
    executor,
    tables,
    { ...reading.surveyLimits, due: reading.limit, later: limit ?? SMALL_QUEUE_JOBS },
    listsAllRetries ? { groupOrder: "largest", groupOffset: 0 } : SUMMARY_PAGE,
  );
  const stored =
    lastHour && period !== "hour"
      ? await readActivity(executor, tables, REPORT_PERIODS[period])
      : (lastHour ?? []);
  return {
    ...reading,
    survey,
    incidents: await diagnose(executor, tables, reading, survey),
    backlogs: backlogs.filter(({ jobs }) => jobs > 0),
    fullKeys: counts.some(({ limited }) => limited > 0) ? await admin.listSaturatedKeys(db) : [],
    period,
    activity: stored.map((each) => toJobActivity(period, each)),
  };
}

export async function readWorkers(
  scope: AdminScope,
  now: Date,
): Promise<Pick<Reading, "workers" | "workerNote"> & { readonly running: ScannedJobPage }> {
  const { admin, db, tables } = scope;
  const executor = drizzleExecutor(db);
  const workers = await admin.listWorkers(db);
  const filter = { status: "running", limit: 1_000, fillMs: 300 } as const;
  const readCounts = (): Promise<QueueCounts> => readQueueCounts(executor, tables);
  const running = await listFullJobPage(scope, filter, { readCounts });
  if (workers.some(({ isAlive }) => isAlive)) return { workers, running, workerNote: undefined };
  const leased = running.jobs.filter(({ leaseUntil }) => leaseUntil !== null && leaseUntil > now);
  const counts = leased.map(({ queue, name }) => ({
    ...NO_JOBS,
    queue,
    name,
    running: 1,
  }));
  const known = { counts, workers, now };
  const unregisteredRuns = await readUnregisteredRuns(executor, tables, known);
  const workerNote = describeUnregisteredWorkers({ ...known, unregisteredRuns });
  return { workers, running, workerNote };
}
