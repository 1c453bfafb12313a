/** The line that says whose jobs make up a backlog. */
import { parseJobIdsFilter } from "../../admin/job-pages.js";
import { countDueTenants } from "../../admin/sql/count-due.js";
import { drizzleExecutor } from "../../db/executor.js";
import { tenantLinks } from "../overview/group-cells.js";
import type { JobsQuery, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { formatCount, timeElement } from "../ui/widgets.js";

/** Is left out under a filter that the count cannot apply. A refresh keeps it, so it has its time. */
export async function dueTenants(request: PageRequest, list: JobsQuery): Promise<Markup | false> {
  const { db, tables, appQueue, isRefresh, now } = request;
  const { status: _status, phase, queue, name, ...others } = list;
  if (phase !== "due" || Object.values(others).some((value) => value !== undefined)) return false;
  if (isRefresh) return html`<div id="tenants" data-keep></div>`;
  const filter = parseJobIdsFilter({ status: "queued", queue, name }, appQueue.jobs);
  const found = await countDueTenants(drizzleExecutor(db), tables, filter);
  if (found.tenants.length === 0) return false;
  return html`<div id="tenants"><p>Tenants with the most due jobs: ${tenantLinks(request, found, list, found.isAtLeast)}
<small>(counted${found.isAtLeast && ` among the first ${formatCount(found.jobs)}`} at ${timeElement(now, `${now.toISOString().slice(11, 19)} UTC`)})</small></p></div>`;
}
