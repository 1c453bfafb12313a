/** The cells that say for whom, and since when, the jobs of an error group fail. */
import type { MainTenants } from "../../admin/counts/main-tenants-sql.js";
import type { JobsQuery, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { formatCount, relativeTime, timeElement } from "../ui/widgets.js";

/** A list of one tenant's jobs needs no column of tenants. */
export const hasTenants = (groups: readonly MainTenants[], { tag }: JobsQuery): boolean =>
  !tag?.startsWith("tenant=") && groups.some(({ tenants }) => tenants.length > 0);

/** Each tenant links to its jobs in the group, unless that would replace the list's own tag. */
export function tenantLinks(
  { paths, query }: PageRequest,
  { tenants, jobs: total }: MainTenants & { readonly jobs: number },
  filter: JobsQuery,
  isSample: boolean,
): Markup {
  const others = tenants.reduce((rest, { jobs }) => rest - jobs, total);
  const chips = tenants.map(({ tenant, jobs }) => {
    const label = html`<bdi>${tenant}</bdi> <b>${formatCount(jobs, isSample)}</b>`;
    return filter.tag === undefined
      ? html`<a class="tag who" href="${paths.jobsUrl({ ...filter, tag: `tenant=${tenant}` })}">${label}</a> `
      : html`<span class="tag who">${label}</span> `;
  });
  const rest = `and ${formatCount(others, isSample)} other ${others === 1 ? "job" : "jobs"}`;
  const all = filter.error && !query.has("error") && paths.jobsUrl({ ...filter, groups: "0" });
  return html`${chips}${chips.length > 0 && others > 0 && html`<small>${all ? html`<a href="${all}">${rest}</a>` : rest}</small>`}`;
}

export const SAMPLE_CAPTION = html`<caption>Counted in a sample. Errors may have begun earlier.</caption>`;

/** The age of a sample's oldest job depends on the sample's size, so it is only a bound. */
export function sinceCell({ now }: PageRequest, at: Date | null, isSample: boolean): Markup {
  const time = at?.toUTCString().replace(/^\w+, 0?(\d+ \w+) \d+ (\d+:\d+).*/, "$1 $2 UTC");
  const age = at && (isSample ? "unknown" : relativeTime(at, now));
  return html`<td class="moment since">${age && html`${age} <small>${timeElement(at, time)}${isSample && " or earlier"}</small>`}</td>`;
}
