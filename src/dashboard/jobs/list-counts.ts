/** The total of a list, and the links to the other states with their counts. */
import { parseJobIdsFilter, parseRecentFilter } from "../../admin/job-pages.js";
import type { ScannedJobPage } from "../../admin/report/fill-page.js";
import { type QueueCounts, readQueueCounts } from "../../admin/report/queue-counts.js";
import { countStates, type StateCounts } from "../../admin/sql/count-states.js";
import { countMatchingJobs } from "../../admin/sql/list-jobs.js";
import { getImpliedStatus, hasSearchFilter } from "../../admin/state-filters.js";
import { isTagSelector, parseTagSelector } from "../../admin/tag-lookup.js";
import { toExecutor } from "../../admin-shared/arguments.js";
import { addCounts, type Count, describeCount, exactly } from "../../admin-shared/count.js";
import { allJobNames } from "../../define/earlier-names.js";
import type { JobState } from "../../row/types.js";
import { type JobsQuery, type PageRequest, toJobSelection } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { capitalize, timeElement } from "../ui/widgets.js";

const STATES: readonly JobState[] = ["queued", "running", "failed", "done", "cancelled"];

/** Removes the filters that apply to only one state. */
const WHOLE_STATE = { error: undefined, phase: undefined, retrying: undefined } as const;

export interface ListCounts {
  readonly total: Count;
  readonly states: StateCounts;
}

/** Adds up one state or all of them. A state that was not counted makes the sum a lower bound. */
function sumCounts(counts: StateCounts, status: JobState | undefined): Count {
  const parts = (status === undefined ? STATES : [status]).map((state) => counts[state]);
  return {
    jobs: parts.reduce((sum, part) => sum + (part?.jobs ?? 0), 0),
    isAtLeast: parts.some((part) => part?.isAtLeast ?? true),
  };
}

/** Counts what is cheap to count, or on request the whole list. A refresh counts nothing. */
export async function loadListCounts(
  request: PageRequest,
  selection: JobsQuery,
  page: ScannedJobPage,
): Promise<ListCounts> {
  if (request.isRefresh) return { total: chooseTotal(request, page), states: {} };
  const { status, error, phase, retrying } = selection;
  const head = hasSearchFilter(selection) ? {} : await countCapped(request, selection);
  const { due, ...backlog } = await countBacklog(request, selection, head);
  const capped = { ...head, ...backlog };
  const exact = request.query.get("count") === "all" ? await countExactly(request, selection) : {};
  if ((error ?? phase ?? retrying) !== undefined) {
    const counted = countPartOfState(selection, exact, due);
    return { total: chooseTotal(request, page, counted), states: capped };
  }
  const states = { ...capped, ...exact, ...(status === undefined && countPage(request, page)) };
  const total = chooseTotal(request, page, sumCounts(states, status));
  return { total, states: { ...states, ...(status && { [status]: total }) } };
}

/** Unless it was counted on request, a plain list of due jobs has the overview's figure. */
function countPartOfState(selection: JobsQuery, exact: StateCounts, due: Count | undefined): Count {
  const { status, phase, error, retrying } = selection;
  const isPlainDueList = phase === "due" && (error ?? retrying) === undefined;
  return (isPlainDueList && !exact.queued && due) || sumCounts(exact, status);
}

/** Counts nothing unless the page is the whole list. */
function countPage(request: PageRequest, page: ScannedJobPage): StateCounts {
  const { isAtLeast } = chooseTotal(request, page);
  const count = (state: JobState): number => page.jobs.filter((job) => job.status === state).length;
  const counts = STATES.map((state) => [state, { jobs: count(state), isAtLeast }] as const);
  return isAtLeast ? {} : Object.fromEntries(counts);
}

/** The page gives the total if it is the whole list, or if it has more jobs than were counted. */
function chooseTotal(
  { query }: PageRequest,
  { jobs, next, searched }: ScannedJobPage,
  counted?: Count,
): Count {
  const hasMore = next !== null || searched > 0 || query.has("after") || query.has("before");
  return hasMore && counted !== undefined && counted.jobs >= jobs.length
    ? counted
    : { jobs: jobs.length, isAtLeast: hasMore };
}

function countCapped(
  { db, tables, appQueue }: PageRequest,
  selection: JobsQuery,
): Promise<StateCounts> {
  const executor = toExecutor("dashboard", db);
  const filter = toJobSelection({ ...selection, ...WHOLE_STATE });
  if (isTagSelector(filter)) {
    const tagged = parseTagSelector("findJobs()", filter, { jobs: appQueue.jobs });
    return countStates(executor, tables, { ...tagged, limitKey: null });
  }
  const { name, ...rest } = parseRecentFilter(filter, appQueue.jobs);
  return countStates(executor, tables, {
    ...rest,
    tags: null,
    names: name === null ? null : allJobNames(appQueue.jobs, name),
  });
}

const countsByRequest = new WeakMap<PageRequest, Promise<QueueCounts>>();

/**
 * A list of running jobs needs the same counts as the links beside it. Lists of other jobs need only
 * the figure for one link, which is not worth reading a backlog for.
 */
export function readCountsOnce(request: PageRequest): Promise<QueueCounts> {
  const { db, tables, query } = request;
  const isDueList = query.get("phase") === "due";
  const depth = isDueList ? "names" : query.get("status") === "running" ? "totals" : "front";
  const counts =
    countsByRequest.get(request) ?? readQueueCounts(toExecutor("dashboard", db), tables, { depth });
  countsByRequest.set(request, counts);
  return counts;
}

/** Counts as the overview does, for a list of due jobs or if a backlog has stopped the first count. */
async function countBacklog(
  request: PageRequest,
  { queue, name, phase, tag, limitKey, since, until }: JobsQuery,
  { queued, running: seen }: StateCounts,
): Promise<StateCounts & { readonly due?: Count }> {
  const isFiltered = [tag, limitKey, since, until].some((each) => each !== undefined);
  if (queued === undefined || isFiltered || !(queued.isAtLeast || phase === "due")) return {};
  const counted = await readCountsOnce(request);
  const queues = counted.queues.filter((each) => each.queue === (queue ?? each.queue));
  const names = name === undefined ? undefined : allJobNames(request.appQueue.jobs, name);
  const add = (figure: "due" | "running"): Count =>
    addCounts(
      queues.flatMap((total) => {
        if (names === undefined) return total[figure];
        const named = total.names.filter((each) => names.includes(each.name));
        // A name that was not seen may still be behind the rows that were read.
        const isAtLeast = total.names.some((each) => each[figure].isAtLeast);
        return named.length > 0 ? named.map((each) => each[figure]) : { jobs: 0, isAtLeast };
      }),
    );
  // A job whose lease has expired still has the status "running".
  const lost = counted.counts.filter(
    (each) => each.queue === (queue ?? each.queue) && (names?.includes(each.name) ?? true),
  );
  const running = addCounts([add("running"), ...lost.map((each) => exactly(each.lost))]);
  const due = add("due");
  if (!queued.isAtLeast) return { due };
  const jobs = Math.max(queued.jobs, due.jobs);
  const hasSeenMore = seen !== undefined && seen.jobs > running.jobs;
  return { due, running: hasSeenMore ? seen : running, queued: { jobs, isAtLeast: true } };
}

async function countExactly(
  { admin, db, tables, appQueue }: PageRequest,
  selection: JobsQuery,
): Promise<StateCounts> {
  const only = getImpliedStatus(selection.retrying === "true", selection.phase);
  const count = async (status: JobState): Promise<number> => {
    if (status !== (only ?? status)) return 0;
    const filter = toJobSelection({ ...selection, status });
    if (isTagSelector(filter)) return (await admin.countTaggedJobs(db, filter))[status];
    const parsed = parseJobIdsFilter(filter, appQueue.jobs);
    return countMatchingJobs(toExecutor("dashboard", db), tables, parsed);
  };
  const counts: StateCounts = {};
  for (const status of selection.status === undefined ? STATES : [selection.status])
    counts[status] = { jobs: await count(status), isAtLeast: false };
  return counts;
}

/** "At least 0" says nothing, so it is left out. */
const countText = (count: Count): string =>
  count.isAtLeast && count.jobs === 0 ? "" : describeCount(count);

export const totalLabel = ({ paths }: PageRequest, selection: JobsQuery, total: Count): Markup =>
  html`<p class="total">${countText(total) && `${countText(total)} in total`}
${total.isAtLeast && html`<a href="${paths.listUrl({ ...selection, count: "all" })}">Count them</a>`}</p>`;

/** Each link keeps the list's other filters. A refresh leaves the counts, so they carry their time. */
export function stateLinks(
  { paths, now }: PageRequest,
  selection: JobsQuery,
  { states }: ListCounts,
  footer?: Markup,
): Markup {
  const links = [undefined, ...STATES].map((status) => {
    const isCounted = status !== undefined || STATES.every((state) => state in states);
    return html`<a href="${paths.listUrl({ ...selection, ...WHOLE_STATE, status })}"${status === selection.status && html` aria-current="true"`}>
<i class="${status}"></i>${capitalize(status ?? "all")} <span>${isCounted && countText(sumCounts(states, status))}</span></a>`;
  });
  return html`<nav class="states" aria-label="States">${links}<div>${footer}
<small>Counted at ${timeElement(now, `${now.toISOString().slice(11, 19)} UTC`)}${selection.error !== undefined && ", with any error"}</small></div></nav>`;
}
