/** The page that lists schedules: those defined in code, and those created at run time. */
import type { StoredSchedule, StoredUserSchedule } from "../../admin/index.js";
import { emptyIfNotGranted, getLastOccurrence, isOverdue } from "../../features/schedules/admin.js";
import { describeZoneAndBounds } from "../../features/schedules/timing.js";
import { findRunnableSchedule } from "../actions/run-schedule.js";
import { getQueryParam, mayUse, type Page, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { button, formatKey, hiddenInput, relativeTime } from "../ui/widgets.js";

/** Lists each schedule with its pattern and its last and next due time. */
export async function schedulesPage(request: PageRequest): Promise<Page> {
  const schedules = await request.admin.listSchedules(request.db);
  const userSchedules = await userScheduleList(request);
  return {
    status: 200,
    title: "Schedules",
    content: html`<h1 id="title">Schedules</h1>
${schedules.length === 0 ? !userSchedules && html`<p class="none">No schedules. They appear here once a scheduler has registered them.</p>` : scheduleTable(request, schedules)}
${userSchedules}`,
  };
}

const scheduleTable = (
  request: PageRequest,
  schedules: readonly StoredSchedule[],
): Markup => html`<table aria-labelledby="title">
<thead><tr><th scope="col">Schedule</th><th scope="col">Next</th><th scope="col" class="wide">Pattern</th><th scope="col" class="wide">Last due</th><th scope="col" class="wide">Latest job</th>${request.mayAct && html`<th scope="col"><span class="unseen">Action</span></th>`}</tr></thead>
<tbody>${schedules.map((schedule) => scheduleRow(request, schedule))}</tbody>
</table>`;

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
  return html`<td class="end"><form method="post"><input type="hidden" name="name" value="${name}">${keyField}${runButton}${button(action, label, `${label} ${scheduleLabel}`)}</form></td>`;
}

const patternCell = (schedule: StoredSchedule | StoredUserSchedule): Markup =>
  html`<td class="wide">${schedule.cron && html`<code>${schedule.cron}</code> <small>${describeZoneAndBounds(schedule)}</small>`}</td>`;

function scheduleRow(request: PageRequest, schedule: StoredSchedule): Markup {
  const { now, paths, mayAct } = request;
  const { name, nextDueAt, lastJobId, pausedAt } = schedule;
  const lastDueAt = getLastOccurrence(schedule);
  return html`<tr>
<th scope="row">${name}${pausedBadge(pausedAt, now)}
${isOverdue(schedule, now) && html`<span class="error">Overdue: no scheduler is running, or the schedule was removed from the code.</span>`}</th>
<td>${pausedAt === null && nextDueAt && relativeTime(nextDueAt, now)}</td>
${patternCell(schedule)}
<td class="wide">${lastDueAt && relativeTime(lastDueAt, now)}</td>
<td class="wide">${lastJobId !== null && html`<a href="${paths.to({ page: "job", id: lastJobId })}">#${lastJobId}</a>`}</td>
${mayAct && actionsCell(request, pausedAt, name)}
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
      .listUserSchedules(db, { key: searchKey, anyTenant: true, limit: PAGE_SIZE })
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
${shown.length === 0 ? html`<p class="none">No user schedules found with this key.</p>` : userScheduleTable(request, shown)}
${first.length === PAGE_SIZE && html`<p class="none">Only the first schedules are shown. Search by key to find others.</p>`}`;
}

const userScheduleTable = (
  request: PageRequest,
  schedules: readonly StoredUserSchedule[],
): Markup => html`<table aria-labelledby="users">
<thead><tr><th scope="col">Job and key</th><th scope="col">Next</th><th scope="col" class="wide">Pattern</th><th scope="col" class="wide">Latest job</th>${request.mayAct && html`<th scope="col"><span class="unseen">Action</span></th>`}</tr></thead>
<tbody>${schedules.map((schedule) => userScheduleRow(request, schedule))}</tbody>
</table>`;

function userScheduleRow(request: PageRequest, schedule: StoredUserSchedule): Markup {
  const { now, paths, mayAct } = request;
  const { name, key, nextDueAt, lastJobId, lastError, pausedAt = null } = schedule;
  const problem = isOverdue({ pausedAt, nextDueAt }, now)
    ? "Overdue: no scheduler with userSchedules: true is running for this job."
    : lastError;
  return html`<tr>
<th scope="row">${name} <small>${formatKey(key)}</small>${pausedBadge(pausedAt, now)}
${problem !== null && html`<span class="error">${problem}</span>`}</th>
<td>${pausedAt === null && nextDueAt && relativeTime(nextDueAt, now)}</td>
${patternCell(schedule)}
<td class="wide">${lastJobId !== null && html`<a href="${paths.to({ page: "job", id: lastJobId })}">#${lastJobId}</a>`}</td>
${mayAct && actionsCell(request, pausedAt, name, key)}
</tr>`;
}
