/** What follows a table of error groups: the groups that it leaves out, and the links to them. */
import type { OmittedGroups } from "../../admin/counts/group-pages-sql.js";
import { pluralize } from "../../feature-admin/format.js";
import type { JobsQuery, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";

interface ShownGroups extends OmittedGroups {
  readonly groups: readonly unknown[];
  readonly count: number;
  readonly isAtLeast: boolean;
}

export function moreGroups(request: PageRequest, found: ShownGroups, filter: JobsQuery): Markup {
  const { paths, query } = request;
  const { groups, count, isAtLeast, omitted } = found;
  const isList = paths.route?.page === "jobs";
  const countsAll = isList && query.get("count") === "all";
  const offset = isList ? Number(query.get("groups")) : 0;
  const link = (text: Markup | string, change: JobsQuery = {}): Markup => {
    const target = { ...filter, ...(countsAll && { count: "all" as const }), groups: "0" };
    return html`<a href="${paths.jobsUrl({ ...target, ...change })}">${text}</a>`;
  };
  const byName = omitted.map(({ name, errors, jobs }) => {
    const text = html`${pluralize(errors, "more error")} in <bdi>${name}</bdi>`;
    return html`<p>${name === filter.name ? text : link(text, { name })}, with ${pluralize(jobs, "job", isAtLeast)}</p>`;
  });
  const next = offset + groups.length;
  const onward = isList
    ? link("Next errors", { groups: String(next) })
    : link(`All ${pluralize(count, "error", isAtLeast)}`);
  const wider = isAtLeast && !countsAll && link("Group by error among more jobs", { count: "all" });
  const links = [offset > 0 && link("First errors"), next < count ? onward : wider].filter(Boolean);
  if (links.length === 0) return html``;
  return html`<div class="omitted">${byName}<p class="pager">${links}</p></div>`;
}
