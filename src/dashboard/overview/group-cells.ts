/** The cells that say for whom, and since when, the jobs of an error group fail. */
import type { MainTenants } from "../../admin/sql/main-tenants.js";
import type { JobsQuery, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { formatCount, relativeTime } from "../ui/widgets.js";

/** A list of one tenant's jobs needs no column of tenants. */
export const hasTenants = (groups: readonly MainTenants[], { tag }: JobsQuery): boolean =>
  !tag?.startsWith("tenant=") && groups.some(({ tenants }) => tenants.length > 0);

/** Each tenant links to its jobs in the group, unless that would replace the list's own tag. */
export function tenantsCell(
  { paths }: PageRequest,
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
  return html`<td class="whose">${chips}${chips.length > 0 && html`<small>${others > 0 && `and ${formatCount(others)} other ${others === 1 ? "job" : "jobs"}`}${isSample && " in a sample"}</small>`}</td>`;
}

export const sinceCell = ({ now }: PageRequest, at: Date | null, isSample: boolean): Markup =>
  html`<td class="moment since">${at && html`${relativeTime(at, now)} <small>${isSample ? "or earlier" : `${at.toUTCString().replace(/^\w+, 0?(\d+ \w+) \d+ (\d+:\d+).*/, "$1 $2")} UTC`}</small>`}</td>`;
