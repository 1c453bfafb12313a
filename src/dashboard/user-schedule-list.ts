import type { StoredUserSchedule } from "../admin/index.js";
import { isOverdue } from "../admin/is-overdue.js";
import { noneWithoutGrant } from "../admin/user-schedules.js";
import { html, type Markup } from "./html.js";
import type { PageRequest } from "./page-request.js";
import { filterOf } from "./selection.js";
import { moment } from "./times.js";

const SHOWN = 50;

/** The user schedules of a key, otherwise those that are stuck and the first others. Nothing if the app has none. */
export async function userScheduleList(request: PageRequest): Promise<Markup | undefined> {
  const { admin, db, query } = request;
  const key = query.get("key") || undefined;
  const find = (sought: string | undefined): Promise<readonly StoredUserSchedule[]> =>
    admin.listUserSchedules(db, { key: sought, limit: SHOWN }).catch(noneWithoutGrant);
  let first = await find(key);
  // Spaces around a key mostly come with a paste, but the app may have stored them.
  if (first.length === 0 && key !== key?.trim()) first = await find(filterOf(query, "key"));
  if (first.length === 0 && key === undefined) return undefined;
  const stuck =
    key === undefined ? await admin.listUserSchedules(db, { stuck: true, limit: SHOWN }) : [];
  const shown = [...stuck, ...first.filter(({ id }) => !stuck.some((other) => other.id === id))];
  return html`<h2 id="users">User schedules</h2>
<form class="filter"><label>Key <input name="key" value="${key}"></label><button>Find</button></form>
${shown.length === 0 ? html`<p class="none">None has this key.</p>` : table(request, shown)}
${first.length === SHOWN && html`<p class="none">These are the first. Find others by their key.</p>`}`;
}

const table = (
  request: PageRequest,
  schedules: readonly StoredUserSchedule[],
): Markup => html`<table aria-labelledby="users">
<thead><tr><th scope="col">Job and key</th><th scope="col">Next</th><th scope="col" class="wide">Pattern</th><th scope="col" class="wide">Latest job</th></tr></thead>
<tbody>${schedules.map((schedule) => row(request, schedule))}</tbody>
</table>`;

function row({ now, paths }: PageRequest, schedule: StoredUserSchedule): Markup {
  const { name, key, cron, timeZone, nextDueAt, lastJobId, lastError } = schedule;
  const trouble = isOverdue({ pausedAt: null, nextDueAt }, now)
    ? "Nothing was enqueued: no scheduler with userSchedules: true knows this job."
    : lastError;
  return html`<tr>
<th scope="row">${name} <small>${key}</small>
${trouble !== null && html`<span class="error">${trouble}</span>`}</th>
<td>${nextDueAt && moment(nextDueAt, now)}</td>
<td class="wide"><code>${cron}</code> <small>${timeZone}</small></td>
<td class="wide">${lastJobId !== null && html`<a href="${paths.to({ page: "job", id: lastJobId })}">#${lastJobId}</a>`}</td>
</tr>`;
}
