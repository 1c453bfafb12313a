/** The table of retrying jobs, grouped by error. */
import type { RetryGroup, WaitingSurvey } from "../../operator/diagnosis/survey-waiting-sql.js";
import { COUNTED_JOBS, type JobsQuery, type PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { formatCount, headings, relativeTime } from "../ui/widgets.js";
import { hasTenants, SAMPLE_CAPTION, sinceCell, tenantLinks } from "./group-cells.js";
import { moreGroups } from "./more-groups.js";

/** Has no "Since" column, because an error's first jobs may have failed or succeeded by now. */
export function retryTable(
  request: PageRequest,
  survey: WaitingSurvey,
  filter: JobsQuery = COUNTED_JOBS.retrying,
): Markup {
  const { groupCount, isAtLeast } = survey;
  const groups = survey.groups.toSorted((a, b) => b.jobs - a.jobs);
  const more = moreGroups(request, { ...survey, count: groupCount }, filter);
  if (groups.length === 0)
    return html`<p class="none">No retrying jobs${isAtLeast && " among those examined"}.</p>${more}`;
  return html`<table class="failures" aria-labelledby="retrying">${isAtLeast && SAMPLE_CAPTION}
<thead><tr>${headings("Error", hasTenants(groups, filter) && "Tenants", "Oldest", "Next attempt")}
<th scope="col" class="end">Jobs</th></tr></thead>
<tbody>${groups.map((group) => retryRow(request, group, survey, filter))}</tbody>
</table>
${more}`;
}

function retryRow(
  request: PageRequest,
  group: RetryGroup,
  { groups, isAtLeast }: WaitingSurvey,
  filter: JobsQuery,
): Markup {
  const { paths, now } = request;
  const { queue, name, error, jobs, nextDueAt, latest } = group;
  const { id, attempts, maxAttempts, lastError } = latest;
  const groupFilter = { ...filter, queue, name, error };
  const href = paths.to({ page: "job", id });
  const next: HtmlValue = nextDueAt > now ? relativeTime(nextDueAt, now) : "due";
  return html`<tr>
<th scope="row"><a class="error" href="${href}">${lastError || "No error recorded"}</a>
<small><a href="${href}">${name} #${id}</a> in <bdi>${queue}</bdi>${attempts > 0 && `, after attempt ${attempts} of ${maxAttempts}`}</small></th>
${hasTenants(groups, filter) && html`<td class="whose">${tenantLinks(request, group, groupFilter, isAtLeast)}</td>`}
${sinceCell(request, group.firstAt, isAtLeast)}
<td class="moment next">${next}</td>
<td class="end size"><a href="${paths.jobsUrl(groupFilter)}">${formatCount(jobs, isAtLeast)}</a></td>
</tr>`;
}
