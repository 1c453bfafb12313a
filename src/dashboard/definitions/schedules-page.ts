/** The page that lists schedules: those defined in code, and those created at run time. */
import type { StoredSchedule, StoredUserSchedule, TaggedJob } from "../../admin/index.js";
import { findJobsOrRecords, type PrunedJob } from "../../admin/search/search-jobs.js";
import { toExecutor } from "../../admin-shared/arguments.js";
import { emptyIfNotGranted, getLastOccurrence, isOverdue } from "../../features/schedules/admin.js";
import { describeZoneAndBounds } from "../../features/schedules/timing.js";
import { canReadTable } from "../../row/installed.js";
import { epochMsToDate } from "../../row/read.js";
import { findRunnableSchedule } from "../actions/run-schedule.js";
import { seenInput } from "../actions/seen.js";
import { getQueryParam, mayUse, type Page, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { button, formatKey, hiddenInput, relativeTime } from "../ui/widgets.js";

type Schedule = StoredSchedule | StoredUserSchedule;
/** Undefined if the job is gone, and null if the role may not read all of it. */
type LatestJob = TaggedJob | PrunedJob | undefined | null;

/** Lists each schedule with its pattern, its due times and the outcome of its latest job. */
export async function schedulesPage(request: PageRequest): Promise<Page> {
  const schedules = await request.admin.listSchedules(request.db);
  const userSchedules = await userScheduleList(request);
  return {
    status: 200,
    title: "Schedules",
    content: html`<h1 id="title">Schedules</h1>
${schedules.length === 0 ? !userSchedules && html`<p class="none">No schedules. They appear here once a scheduler has registered them.</p>` : await scheduleTable(request, schedules)}
${userSchedules}`,
  };
}

async function scheduleTable(request: PageRequest, all: readonly Schedule[]): Promise<Markup> {
  const context = { executor: toExecutor("dashboard", request.db), tables: request.tables };
  const ids = all.flatMap(({ lastJobId }) => lastJobId ?? []);
  const mayRead = ids.length > 0 && (await canReadTable(context.executor, context.tables, "jobs"));
  const jobs = mayRead ? await findJobsOrRecords(context, ids) : null;
  const isUsers = all.some((schedule) => "key" in schedule);
  return html`<table class="schedules" aria-labelledby="${isUsers ? "users" : "title"}">
<thead><tr><th scope="col">${isUsers ? "Job and key" : "Schedule"}</th><th scope="col">Next</th><th scope="col" class="wide">Pattern</th><th scope="col" class="wide">Last due</th><th scope="col">Latest job</th>${request.mayAct && html`<th scope="col"><span class="unseen">Action</span></th>`}</tr></thead>
<tbody>${all.map((schedule) => scheduleRow(request, schedule, jobs && jobs.get(schedule.lastJobId ?? 0)))}</tbody>
</table>`;
}

function describeOutcome(job: Exclude<LatestJob, null>, now: Date): Markup {
  if (job === undefined) return html`<small>no longer stored, outcome unknown</small>`;
  if ("outcome" in job)
    return html`<span class="badge ${job.outcome}">${job.outcome}</span> <small>${relativeTime(epochMsToDate(job.finishedMs), now)}, ${job.isDeleted ? "deleted" : "pruned"}</small>`;
  const { status, finishedAt, createdAt, lastError } = job;
  const state = status === "queued" && job.waitsFor === "retry" ? "retrying" : status;
  return html`<span class="badge ${state}">${state}</span> <small>${finishedAt === null && "enqueued "}${relativeTime(finishedAt ?? createdAt, now)}</small>
${status !== "done" && lastError !== null && html`<span class="error">${lastError}</span>`}`;
}

const pausedBadge = (pausedAt: Date | null, now: Date): Markup | null =>
  pausedAt &&
  html` <span class="badge paused">paused</span> <small>${relativeTime(pausedAt, now)}</small>`;

/** A cell with the schedule's buttons. `key` identifies a schedule created at run time. */
function actionsCell(
  request: PageRequest,
  pausedAt: Date | null,
  name: string,
  key?: string,
): Markup {
  const [action, label] =
    pausedAt === null ? ["pause-schedule", "Pause"] : ["resume-schedule", "Resume"];
  const keyField = key !== undefined && hiddenInput("key", key);
  const scheduleLabel = key === undefined ? name : `${name} ${formatKey(key)}`;
  const mayRun =
    mayUse(request, "run-schedule") && findRunnableSchedule(request, name, key) !== undefined;
  const runButton =
    mayRun &&
    html`${hiddenInput("ask", "yes")}${button("run-schedule", "Run now", `Run now: ${scheduleLabel}`)} `;
  return html`<td class="end"><form method="post"><input type="hidden" name="name" value="${name}">${keyField}${seenInput({ pausedAt })}${runButton}${button(action, label, `${label} ${scheduleLabel}`)}</form></td>`;
}

function nameCell(schedule: Schedule, now: Date): Markup {
  const { name, nextDueAt, pausedAt } = schedule;
  const user = "key" in schedule ? schedule : undefined;
  const overdue = user
    ? "Overdue: no worker, drain or scheduler runs the user schedules of this job."
    : "Overdue: no scheduler is running, or the schedule was removed from the code.";
  const problem = isOverdue({ pausedAt, nextDueAt }, now) ? overdue : user?.lastError;
  return html`<th scope="row">${name}${user && html` <small>${formatKey(user.key)}</small>`}${pausedBadge(pausedAt, now)}
${problem && html`<span class="error">${problem}</span>`}</th>`;
}

/** Only the latest job is stored, so the link to the others says that it selects them by name. */
function latestJobCell(request: PageRequest, schedule: Schedule, job: LatestJob): Markup {
  const { now, paths, schedules } = request;
  const id = schedule.lastJobId;
  const name = "key" in schedule ? schedule.name : (schedules.get(schedule.name)?.job ?? job?.name);
  return html`<td>${id === null ? "None yet" : html`<a href="${paths.to({ page: "job", id })}">#${id}</a> ${job !== null && describeOutcome(job, now)}`}
${name && html`<small class="reason"><a href="${paths.listUrl({ name })}">All ${name} jobs</a></small>`}</td>`;
}

function scheduleRow(request: PageRequest, schedule: Schedule, job: LatestJob): Markup {
  const { now, mayAct } = request;
  const { name, nextDueAt, pausedAt } = schedule;
  const lastDueAt = getLastOccurrence(schedule);
  return html`<tr>
${nameCell(schedule, now)}
<td>${pausedAt === null && nextDueAt && relativeTime(nextDueAt, now)}</td>
<td class="wide">${schedule.cron && html`<code>${schedule.cron}</code> <small>${describeZoneAndBounds(schedule)}</small>`}</td>
<td class="wide">${lastDueAt && relativeTime(lastDueAt, now)}</td>
${latestJobCell(request, schedule, job)}
${mayAct && actionsCell(request, pausedAt, name, "key" in schedule ? schedule.key : undefined)}
</tr>`;
}

const PAGE_SIZE = 50;

/**
 * Lists the schedules created at run time, or returns undefined if there are none. Unless the user
 * filters by `key`, stuck schedules come first, followed by one page of the others.
 */
async function userScheduleList(request: PageRequest): Promise<Markup | undefined> {
  const { admin, db, query } = request;
  const key = query.get("key") || undefined;
  const find = (searchKey: string | undefined): Promise<readonly StoredUserSchedule[]> =>
    admin
      .listUserSchedules(db, {
        ...(searchKey && { key: searchKey }),
        anyTenant: true,
        limit: PAGE_SIZE,
      })
      .catch(emptyIfNotGranted);
  let first = await find(key);
  // If the key matches nothing as typed, retry without its leading and trailing whitespace.
  if (first.length === 0 && key !== key?.trim()) first = await find(getQueryParam(query, "key"));
  if (first.length === 0 && key === undefined) return undefined;
  const stuck =
    key === undefined ? await admin.listUserSchedules(db, { stuck: true, limit: PAGE_SIZE }) : [];
  const shown = [...stuck, ...first.filter(({ id }) => !stuck.some((other) => other.id === id))];
  return html`<h2 id="users">User schedules</h2>
<form class="filter"><label>Key <input name="key" value="${key}"></label><button>Find</button></form>
${shown.length === 0 ? html`<p class="none">No user schedules found with this key.</p>` : await scheduleTable(request, shown)}
${first.length === PAGE_SIZE && html`<p class="none">Only the first schedules are shown. Search by key to find others.</p>`}`;
}
