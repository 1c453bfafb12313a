/** The page that lists schedules: those defined in code, and those created at run time. */
import type { StoredSchedule, StoredUserSchedule } from "../../admin/index.js";
import { getLastOccurrence, isOverdue } from "../../features/schedules/admin.js";
import { describeZoneAndBounds } from "../../features/schedules/timing.js";
import {
  type LatestJob,
  readScheduleList,
  type ScheduleList,
} from "../../operator/lists/schedule-list.js";
import { findRunnableSchedule } from "../actions/run-schedule.js";
import { seenInput } from "../actions/seen.js";
import { mayUse, type Page, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import {
  ACTION_HEADING,
  badge,
  button,
  formatKey,
  headings,
  hiddenInput,
  relativeTime,
} from "../ui/widgets.js";

type Schedule = StoredSchedule | StoredUserSchedule;

/** Lists each schedule with its pattern, its due times and the outcome of its latest job. */
export async function schedulesPage(request: PageRequest): Promise<Page> {
  const { query } = request;
  const afterKey = query.get("afterKey");
  const after = afterKey === null ? undefined : { name: query.get("after") ?? "", key: afterKey };
  const list = await readScheduleList(request, { key: query.get("key") ?? "", after });
  const { schedules } = list;
  const userSchedules = userScheduleSection(request, list);
  return {
    status: 200,
    title: "Schedules",
    content: html`<h1 id="title">Schedules</h1>
${schedules.length === 0 ? !userSchedules && html`<p class="none">No schedules. They appear here once a scheduler has registered them.</p>` : scheduleTable(request, schedules, list)}
${userSchedules}`,
  };
}

function scheduleTable(request: PageRequest, all: readonly Schedule[], list: ScheduleList): Markup {
  const isUsers = all.some((schedule) => "key" in schedule);
  return html`<table class="schedules" aria-labelledby="${isUsers ? "users" : "title"}">
<thead><tr>${headings(isUsers ? "Job and key" : "Schedule", "Next", "Pattern", "Last due", "Latest job")}
${headings(request.mayAct && ACTION_HEADING)}</tr></thead>
<tbody>${all.map((schedule) => scheduleRow(request, schedule, list))}</tbody>
</table>`;
}

function describeOutcome(job: LatestJob | undefined, now: Date): Markup {
  if (job === undefined) return html`<small>no longer stored, outcome unknown</small>`;
  if ("outcome" in job)
    return html`${badge(job.outcome)} <small>${relativeTime(job.finishedAt, now)}, ${job.isDeleted ? "deleted" : "pruned"}</small>`;
  const { status, finishedAt, createdAt, lastError } = job;
  const state = status === "queued" && job.waitsFor === "retry" ? "retrying" : status;
  return html`${badge(state)} <small>${finishedAt === null && "enqueued "}${relativeTime(finishedAt ?? createdAt, now)}</small>
${status !== "done" && lastError !== null && html`<span class="error">${lastError}</span>`}`;
}

const pausedBadge = (pausedAt: Date | null, now: Date): Markup | null =>
  pausedAt && html` ${badge("paused")} <small>${relativeTime(pausedAt, now)}</small>`;

function actionsCell(request: PageRequest, schedule: Schedule): Markup {
  const { name, pausedAt } = schedule;
  const key = "key" in schedule ? schedule.key : undefined;
  const [action, label] =
    pausedAt === null ? ["pause-schedule", "Pause"] : ["resume-schedule", "Resume"];
  const keyField = key !== undefined && hiddenInput("key", key);
  const scheduleLabel = key === undefined ? name : `${name} ${formatKey(key)}`;
  const mayRun =
    mayUse(request, "run-schedule") && findRunnableSchedule(request, name, key) !== undefined;
  const runButton =
    mayRun &&
    html`${hiddenInput("ask", "yes")}${button("run-schedule", "Run now", `Run now: ${scheduleLabel}`)} `;
  return html`<td class="end"><form method="post">${hiddenInput("name", name)}${keyField}${seenInput({ pausedAt })}
${runButton}${button(action, label, `${label} ${scheduleLabel}`)}</form></td>`;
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

const manualRunNote = (schedule: Schedule, at: Date, now: Date): Markup | false =>
  Number(at) > Number(getLastOccurrence(schedule)) &&
  html`<small class="reason">Run by hand ${relativeTime(at, now)}</small>`;

/** Only the latest job is stored, so the link to the others says that it selects them by name. */
function latestJobCell(request: PageRequest, schedule: Schedule, list: ScheduleList): Markup {
  const { now, paths, schedules } = request;
  const id = schedule.lastJobId;
  const job = list.jobs?.find((each) => each.id === id);
  const manualAt = list.manualRuns.get(Number(id));
  const name = "key" in schedule ? schedule.name : (schedules.get(schedule.name)?.job ?? job?.name);
  return html`<td>${id === null ? "None yet" : html`<a href="${paths.to({ page: "job", id })}">#${id}</a> ${list.jobs && describeOutcome(job, now)}`}
${manualAt && manualRunNote(schedule, manualAt, now)}
${name && html`<small class="reason"><a href="${paths.listUrl({ name })}">All ${name} jobs</a></small>`}</td>`;
}

function scheduleRow(request: PageRequest, schedule: Schedule, list: ScheduleList): Markup {
  const { now, mayAct } = request;
  const { nextDueAt, pausedAt } = schedule;
  const lastDueAt = getLastOccurrence(schedule);
  return html`<tr>
${nameCell(schedule, now)}
<td>${pausedAt === null && nextDueAt && relativeTime(nextDueAt, now)}</td>
<td>${schedule.cron && html`<code>${schedule.cron}</code> <small>${describeZoneAndBounds(schedule)}</small>`}</td>
<td>${lastDueAt && relativeTime(lastDueAt, now)}</td>
${latestJobCell(request, schedule, list)}
${mayAct && actionsCell(request, schedule)}
</tr>`;
}

/** The schedules created at run time. Undefined if the app has none. */
function userScheduleSection(request: PageRequest, list: ScheduleList): Markup | undefined {
  const { userSchedules, next } = list;
  const key = request.query.get("key");
  const isFirstPage = !request.query.has("afterKey");
  if (userSchedules.length === 0 && !key && isFirstPage) return undefined;
  const pageUrl = (cursor = {}): string =>
    `?${new URLSearchParams({ ...(key && { key }), ...cursor }).toString()}#users`;
  return html`<h2 id="users">User schedules</h2>
<form class="filter"><label>Key <input name="key" value="${key}"></label><button>Find</button></form>
${userSchedules.length === 0 ? html`<p class="none">${isFirstPage ? "No user schedules found with this key." : "No more user schedules."}</p>` : scheduleTable(request, userSchedules, list)}
<nav class="pager" aria-label="Pagination">
${!isFirstPage && html`<a href="${pageUrl()}">First page</a>`}
${next && html`<a rel="next" href="${pageUrl({ after: next.name, afterKey: next.key })}">Next page</a>`}
</nav>`;
}
