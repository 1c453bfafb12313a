/** The table of failed jobs grouped by error, used on the overview and the failed jobs page. */

import type { TenantFailures } from "../../admin/counts/failures-sql.js";
import type { FailureGroup } from "../../admin/index.js";
import { shellQuote } from "../../feature-admin/format.js";
import { formatCommand } from "../../operator/text/format.js";
import type { JobsQuery, PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import {
  ACTION_HEADING,
  button,
  formatCount,
  headings,
  hiddenInput,
  relativeTime,
} from "../ui/widgets.js";
import { hasTenants, SAMPLE_CAPTION, sinceCell, tenantLinks } from "./group-cells.js";
import { moreGroups } from "./more-groups.js";

/** Maximum number of additional job names listed per error group. */
const MAX_NAMES_PER_ERROR = 3;

type ErrorGroupFilter = Omit<JobsQuery, "status" | "retrying" | "after">;

/**
 * Renders failed jobs grouped by error, with a button to requeue each group.
 *
 * @param headingId The element id of the table's heading.
 * @param filter The filter that produced the groups. Their links and buttons apply it too.
 */
export function failureTable(
  request: PageRequest,
  found: TenantFailures,
  headingId: string,
  filter: ErrorGroupFilter = {},
): Markup {
  const groups = found.groups.toSorted((a, b) => b.jobs - a.jobs);
  const showsTenants = hasTenants(groups, filter);
  return html`<table class="failures" aria-labelledby="${headingId}">${found.isAtLeast && SAMPLE_CAPTION}
<thead><tr>${headings("Error", showsTenants && "Tenants", "Since", "Last")}
<th scope="col" class="end">Jobs</th>${headings(request.mayAct && ACTION_HEADING)}</tr></thead>
<tbody>${groups.map((group) => failureRow(request, group, filter, showsTenants))}</tbody>
</table>
${moreGroups(request, found, { status: "failed", ...filter })}`;
}

function failureRow(
  request: PageRequest,
  group: TenantFailures["groups"][number],
  { error: _error, ...filter }: ErrorGroupFilter,
  showsTenants: boolean,
): Markup {
  const { now, paths, mayAct } = request;
  const { error, jobs, isAtLeast, firstAt, latest } = group;
  const groupFilter = { error, ...filter };
  // With many failed jobs, filter by queue and name too, so that the query can use an index.
  const narrowed = isAtLeast && !filter.tag && group.of.length === 1 ? group.of[0] : undefined;
  const groupLink = paths.jobsUrl({ status: "failed", ...groupFilter, ...narrowed });
  return html`<tr>
<th scope="row"><a class="error" href="${groupLink}">${latest.lastError || "No error recorded"}</a>
<small><a href="${paths.to({ page: "job", id: latest.id })}">${latest.name} #${latest.id}</a>${otherJobNames(group)}</small></th>
${showsTenants && html`<td class="whose">${tenantLinks(request, group, { status: "failed", ...groupFilter }, isAtLeast)}</td>`}
${sinceCell(request, firstAt, isAtLeast)}
<td class="moment last">${relativeTime(latest.finishedAt, now)}</td>
<td class="end size"><a href="${groupLink}">${formatCount(jobs, isAtLeast)}</a></td>
${mayAct && html`<td class="end act">${isAtLeast ? renderCountAllOption(request, groupFilter) : requeueGroupForm(request, jobs, groupFilter)}</td>`}
</tr>`;
}

/**
 * Renders a "Count all" link for an error group whose job count is only a lower bound, in place of
 * its requeue button. If there are too many failed jobs even for "Count all", renders a CLI command
 * that requeues the group.
 */
function renderCountAllOption(
  { paths, query, tables }: PageRequest,
  groupFilter: ErrorGroupFilter,
): Markup {
  if (query.get("count") !== "all")
    return html`<a href="${paths.jobsUrl({ status: "failed", ...groupFilter, count: "all" })}">Count all</a>`;
  const toFlag = ([flag, value]: [string, string | undefined]): string | never[] =>
    value === undefined
      ? []
      : `--${flag.replace(/[A-Z]/g, "-$&").toLowerCase()} ${shellQuote(value)}`;
  const flags = Object.entries(groupFilter).flatMap(toFlag);
  return html`<code>${[formatCommand("requeue", tables), ...flags].join(" ")}</code>`;
}

/**
 * A "Requeue N" button for all jobs that failed with one error. `jobs` must be an exact count.
 *
 * A tagged group posts "requeue:all" to its own list, whose filter selects the jobs. Its fields
 * only tell its submission from another group's.
 */
function requeueGroupForm({ paths }: PageRequest, jobs: number, filter: ErrorGroupFilter): Markup {
  const text = `Requeue ${formatCount(jobs)}`;
  return html`<form method="post"${filter.tag && html` action="${paths.jobsUrl({ status: "failed", ...filter })}"`}>
${Object.entries(filter).map(([field, value]) => value !== undefined && hiddenInput(field, value))}
${button(filter.tag ? "requeue:all" : "requeue:alike", text, `${text} jobs that failed with this error`)}</form>`;
}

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
