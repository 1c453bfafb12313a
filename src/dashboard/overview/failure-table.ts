/** The table of failed jobs grouped by error, used on the overview and the failed jobs page. */

import type { FailureGroup, FailureGroups } from "../../admin/index.js";
import { formatCommand, shellQuote } from "../../admin-shared/format.js";
import type { JobsQuery, PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { button, formatCount, hiddenInput, relativeTime } from "../ui/widgets.js";

/** Maximum number of additional job names listed per error group. */
const MAX_NAMES_PER_ERROR = 3;

type ErrorGroupFilter = Pick<JobsQuery, "queue" | "name" | "error" | "since" | "until">;

/**
 * Renders failed jobs grouped by error, with a button to requeue each group.
 *
 * @param headingId The element id of the table's heading.
 * @param filter The filter that produced the groups. Their requeue buttons apply it too.
 */
export function failureTable(
  request: PageRequest,
  { groups, count, isAtLeast }: FailureGroups,
  headingId: string,
  filter: ErrorGroupFilter = {},
): Markup {
  const omitted = count - groups.length;
  return html`<table class="failures" aria-labelledby="${headingId}">
<thead><tr><th scope="col">Error</th><th scope="col" class="wide end">First</th><th scope="col" class="wide end">Last</th><th scope="col" class="wide end">Jobs</th>${request.mayAct && html`<th scope="col"><span class="unseen">Action</span></th>`}</tr></thead>
<tbody>${groups.map((group) => failureRow(request, group, filter))}</tbody>
</table>
${omitted > 0 && html`<p class="none"><a href="${request.paths.jobsUrl({ status: "failed", ...filter })}">And ${formatCount(omitted, isAtLeast)} older ${omitted === 1 ? "error" : "errors"}</a>.</p>`}`;
}

function failureRow(
  request: PageRequest,
  group: FailureGroup,
  { queue, name, since, until }: ErrorGroupFilter,
): Markup {
  const { now, paths, mayAct } = request;
  const { error, jobs, isAtLeast, firstAt, latest } = group;
  const groupFilter = { error, queue, name, since, until };
  // With many failed jobs, filter by queue and name too, so that the query can use an index.
  const narrowed = isAtLeast && group.of.length === 1 ? group.of[0] : undefined;
  const groupLink = paths.jobsUrl({ status: "failed", ...groupFilter, ...narrowed });
  return html`<tr>
<th scope="row"><a class="error" href="${groupLink}">${latest.lastError || "No error recorded"}</a><small><a href="${paths.to({ page: "job", id: latest.id })}">${latest.name} #${latest.id}</a>${otherJobNames(group)}</small><small class="narrow">${formatCount(jobs, isAtLeast)} failed, the last ${relativeTime(latest.finishedAt, now)}</small></th>
<td class="wide end">${relativeTime(firstAt, now)}</td>
<td class="wide end">${relativeTime(latest.finishedAt, now)}</td>
<td class="wide end">${formatCount(jobs, isAtLeast)}</td>
${mayAct && html`<td class="end">${isAtLeast ? renderCountAllOption(request, groupFilter) : requeueGroupForm(jobs, groupFilter)}</td>`}
</tr>`;
}

/**
 * Renders a "Count all" link for an error group whose job count is only a lower bound, in place of
 * its requeue button. If there are too many failed jobs even for "Count all", renders a CLI command
 * that requeues the group.
 */
const renderCountAllOption = (
  { paths, query, tables }: PageRequest,
  groupFilter: ErrorGroupFilter,
): Markup =>
  query.get("count") !== "all"
    ? html`<a href="${paths.jobsUrl({ status: "failed", ...groupFilter, count: "all" })}">Count all</a>`
    : html`<code>${formatCommand("requeue", tables)} ${Object.entries(groupFilter)
        .flatMap(([flag, value]) => (value === undefined ? [] : `--${flag} ${shellQuote(value)}`))
        .join(" ")}</code>`;

/** A "Requeue N" button for all jobs that failed with one error. `jobs` must be an exact count. */
const requeueGroupForm = (jobs: number, groupFilter: ErrorGroupFilter): Markup =>
  html`<form method="post">${Object.entries(groupFilter).map(([field, value]) => value !== undefined && hiddenInput(field, value))}${button("requeue:alike", `Requeue ${formatCount(jobs)}`, `Requeue ${formatCount(jobs)} jobs that failed with this error`)}</form>`;

/**
 * Renders the job names in an error group, except the name of its latest job, which the table row
 * already shows.
 */
function otherJobNames({ of, latest }: FailureGroup): HtmlValue {
  const names = [...new Set(of.map(({ name }) => name))].filter((name) => name !== latest.name);
  const omitted = names.length - MAX_NAMES_PER_ERROR;
  return [
    names.slice(0, MAX_NAMES_PER_ERROR).map((name) => html`, <bdi>${name}</bdi>`),
    omitted > 0 && ` and ${omitted} more names`,
  ];
}
