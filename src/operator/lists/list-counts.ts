/** Counts the jobs of a list, and those of the other states for the same filter. */

import { addCounts, type Count, exactly } from "../../admin/counts/count.js";
import type { MainTenants } from "../../admin/counts/main-tenants-sql.js";
import {
  type AnyStateSelection,
  parseJobIdsFilter,
  parseRecentFilter,
} from "../../admin/jobs/job-pages.js";
import { countMatchingJobs } from "../../admin/jobs/list-jobs-sql.js";
import { hasSearchFilter } from "../../admin/jobs/state-filters.js";
import { isTagSelector, parseTagSelector } from "../../admin/jobs/tag-lookup.js";
import { allJobNames } from "../../define/earlier-names.js";
import type { TagFilter } from "../../define/job-definition.js";
import { type AnyJobDefinitions, toExecutor } from "../../feature-admin/arguments.js";
import { JOB_STATES, type JobState } from "../../row/types.js";
import { countDueTenants } from "../diagnosis/count-due-sql.js";
import type { QueueCounts } from "../diagnosis/queue-counts.js";
import type { AdminScope } from "../scope.js";
import { countStates, type StateCounts } from "./count-states-sql.js";
import type { ScannedJobPage } from "./fill-page.js";

export interface ListScope extends AdminScope {
  readonly appQueue: { readonly jobs: AnyJobDefinitions };
}

/** Without a state, a list has the jobs of all states, most recently enqueued first. */
export type ListFilter = AnyStateSelection & { readonly tags?: TagFilter };

export interface ListCounts {
  readonly total: Count;
  /** The counts for the filter in each state, whatever the jobs' error, phase or retry. */
  readonly states: StateCounts;
}

export interface CountRequest {
  /** The `next` of the previous page. */
  readonly after?: string | undefined;
  /** How many jobs the earlier pages had, if that is known. */
  readonly seen?: number | undefined;
  /** Whether to count what is cheap to count, or every match. @default only the page's jobs */
  readonly count?: "capped" | "all" | undefined;
}

export type CountScope = ListScope & { readonly readCounts: () => Promise<QueueCounts> };

const UNCOUNTED: Count = { jobs: 0, isAtLeast: true };

/** Adds up one state or all of them. A state that was not counted makes the sum a lower bound. */
export const sumCounts = (counts: StateCounts, status: JobState | undefined): Count =>
  addCounts((status ? [status] : JOB_STATES).map((state) => counts[state] ?? UNCOUNTED));

export async function countList(
  scope: CountScope,
  filter: ListFilter,
  request: CountRequest,
  page: ScannedJobPage,
): Promise<ListCounts> {
  const listed = countListed(request, page);
  if (request.count === undefined) return { total: listed, states: {} };
  const { total, states } = await countFilter(scope, filter, request.count === "all");
  const isWholeList = request.after === undefined && !listed.isAtLeast;
  // An exact count is more recent than the earlier pages, but may miss jobs that this one has.
  const isBetter = total.isAtLeast ? total.jobs > listed.jobs : total.jobs >= page.jobs.length;
  const best = isBetter && !isWholeList ? total : listed;
  if (isPartOfState(filter)) return { total: best, states };
  if (filter.status !== undefined) states[filter.status] = best;
  else if (isWholeList)
    for (const state of JOB_STATES)
      states[state] = exactly(page.jobs.filter(({ status }) => status === state).length);
  return { total: best, states };
}

/** Counts the jobs of this page and the earlier ones. */
const countListed = ({ seen }: CountRequest, { jobs, next, searched }: ScannedJobPage): Count => ({
  jobs: (seen ?? 0) + jobs.length,
  isAtLeast: next !== null || searched > 0 || seen === undefined,
});

/** Whether a filter is set that applies to only one state. */
export const isPartOfState = (
  filter: Partial<Record<"error" | "phase" | "retrying", unknown>>,
): boolean => (filter.error ?? filter.phase ?? filter.retrying) !== undefined;

async function countFilter(
  scope: CountScope,
  filter: ListFilter,
  isExact: boolean,
): Promise<ListCounts> {
  const { error, phase, retrying, status, ...wholeStates } = filter;
  const head = hasSearchFilter(filter) ? {} : await countCapped(scope, wholeStates);
  const { due, ...backlog } = await countBacklog(scope, filter, head);
  const exact = isExact ? await countExactly(scope, filter) : {};
  const states = { ...head, ...backlog, ...(!isPartOfState(filter) && exact) };
  // Unless it was counted on request, a plain list of due jobs has the overview's figure.
  const isPlainDueList = phase === "due" && (error ?? retrying) === undefined && !isExact;
  const total =
    (isPlainDueList && due) || sumCounts(isPartOfState(filter) ? exact : states, status);
  return { total, states };
}

function countCapped(
  { db, tables, appQueue }: ListScope,
  filter: ListFilter,
): Promise<StateCounts> {
  const { jobs } = appQueue;
  const names = filter.name === undefined ? null : allJobNames(jobs, filter.name);
  const parsed = isTagSelector(filter)
    ? { ...parseTagSelector("findJobs()", filter, { jobs }), limitKey: null }
    : { ...parseRecentFilter(filter, jobs), tags: null, names };
  return countStates(toExecutor("listJobs", db), tables, parsed);
}

/** Counts as the overview does, for a list of due jobs or if a backlog has stopped the first count. */
async function countBacklog(
  scope: CountScope,
  filter: ListFilter,
  { queued, running: seen }: StateCounts,
): Promise<StateCounts & { readonly due?: Count }> {
  const { phase, tags, limitKey, since, until } = filter;
  const isFiltered = [tags, limitKey, since, until].some((each) => each !== undefined);
  if (queued === undefined || isFiltered || !(queued.isAtLeast || phase === "due")) return {};
  const { due, running } = await sumQueueCounts(scope, filter);
  if (!queued.isAtLeast) return { due };
  const jobs = Math.max(queued.jobs, due.jobs);
  const hasSeenMore = seen !== undefined && seen.jobs > running.jobs;
  return { due, running: hasSeenMore ? seen : running, queued: { jobs, isAtLeast: true } };
}

/** Adds up the overview's figures for a queue and a job name. */
async function sumQueueCounts(
  { appQueue, readCounts }: CountScope,
  { queue, name }: ListFilter,
): Promise<Readonly<Record<"due" | "running", Count>>> {
  const { queues, counts } = await readCounts();
  const names = name === undefined ? undefined : allJobNames(appQueue.jobs, name);
  const isInQueue = (each: { readonly queue: string }): boolean =>
    each.queue === (queue ?? each.queue);
  const hasName = (each: { readonly name: string }): boolean => names?.includes(each.name) ?? true;
  const list = (figure: "due" | "running"): readonly Count[] =>
    queues.filter(isInQueue).flatMap((total) => {
      if (names === undefined) return total[figure];
      const named = total.names.filter(hasName);
      // A name that was not seen may still be behind the rows that were read.
      const isAtLeast = total.names.some((each) => each[figure].isAtLeast);
      return named.length > 0 ? named.map((each) => each[figure]) : { jobs: 0, isAtLeast };
    });
  // A job whose lease has expired still has the status "running".
  const lost = counts.filter((each) => isInQueue(each) && hasName(each));
  return {
    due: addCounts(list("due")),
    running: addCounts([...list("running"), ...lost.map((each) => exactly(each.lost))]),
  };
}

async function countExactly(
  { admin, db, tables, appQueue }: ListScope,
  filter: ListFilter,
): Promise<StateCounts> {
  const tagged = isTagSelector(filter) && (await admin.countTaggedJobs(db, filter));
  const count = async (status: JobState): Promise<number> => {
    if (tagged) return tagged[status];
    const parsed = parseJobIdsFilter({ ...filter, status }, appQueue.jobs);
    return countMatchingJobs(toExecutor("listJobs", db), tables, parsed);
  };
  const counts: StateCounts = {};
  for (const status of filter.status ? [filter.status] : JOB_STATES)
    counts[status] = exactly(await count(status));
  return counts;
}

/** Finds the tenants with the most jobs among the first due jobs of a queue and a job name. */
export function readDueTenants(
  { db, tables, appQueue }: ListScope,
  filter: Pick<ListFilter, "queue" | "name">,
): Promise<MainTenants & Count> {
  const parsed = parseJobIdsFilter({ ...filter, status: "queued" }, appQueue.jobs);
  return countDueTenants(toExecutor("listJobs", db), tables, parsed);
}
