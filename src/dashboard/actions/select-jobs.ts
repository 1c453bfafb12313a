/** Finds the jobs that a form is about, and decides whether to ask before changing them. */

import type { JobResult } from "../../admin/index.js";
import { getFailureHookWarning } from "../../admin/requeue/requeue.js";
import { toExecutor } from "../../admin-shared/arguments.js";
import { checkJobRefs } from "../../admin-shared/job-tenants.js";
import { usageError } from "../../errors.js";
import {
  describeFilter,
  getQueryParam,
  type JobsQuery,
  type Page,
  type PageRequest,
  parseJobsQuery,
  type Route,
  toJobSelection,
} from "../request.js";
import {
  acceptOffer,
  BULK_ACTIONS,
  previewPage,
  readConfirmedJobs,
  startsOtherWork,
} from "./bulk-preview.js";

export interface SelectedJobs {
  readonly ids: readonly number[];
  /** Why each other job of a confirmed preview is left alone. */
  readonly omitted: readonly JobResult<string>[];
}

/** Returns the page that confirms a bulk action, or undefined if the form needs none. */
export async function previewBulkAction(
  request: PageRequest,
  form: URLSearchParams,
  route: Route,
): Promise<Page | undefined> {
  const isConfirmed = form.has("preview") || form.has("confirmed");
  if (!form.has("include")) return isConfirmed ? undefined : previewSelection(request, form, route);
  const extended = await acceptOffer(request, form);
  rejectIfTooManyJobs(extended.ids);
  return previewPage(request, form, extended);
}

async function previewSelection(
  request: PageRequest,
  form: URLSearchParams,
  route: Route,
): Promise<Page | undefined> {
  const { db, tables, query } = request;
  const [action = "", scope] = String(form.get("action")).split(":");
  const isBulk = BULK_ACTIONS.has(action) && (scope !== undefined || route.page === "jobs");
  if (!isBulk) return previewSingleCancel(request, form);
  const { ids } = await selectJobs(request, form, scope);
  const filter = getScopeFilter(query, form, scope);
  if (ids.length === 0 && filter === undefined) return undefined;
  checkJobRefs("ids", ids);
  const warning =
    action === "requeue"
      ? await getFailureHookWarning(toExecutor("requeue", db), tables, ids, {})
      : undefined;
  return previewPage(request, form, {
    action,
    ids,
    warning,
    filter: filter && describeFilter(filter),
    chosen: new Set(scope === undefined ? ids : []),
  });
}

/** A job's own Cancel buttons ask only if they would set other work going. */
async function previewSingleCancel(
  request: PageRequest,
  form: URLSearchParams,
): Promise<Page | undefined> {
  const withChildren = form.get("action") === "cancel-with-children";
  if (!withChildren && form.get("action") !== "cancel") return undefined;
  const own = parseJobIds(form, undefined);
  checkJobRefs("cancelMany(): ids", own);
  const ids = own.concat(withChildren ? await request.admin.listOpenChildren(request.db, own) : []);
  if (!(await startsOtherWork(request, ids))) return undefined;
  // Confirming adds this job's later children, but not those of a parent that is included.
  form.set("action", "cancel");
  if (withChildren && own.length === 1) form.set("childrenOf", String(own[0]));
  return previewPage(request, form, { action: "cancel", ids, chosen: new Set(ids) });
}

/** The scope "all" applies the list's filter. "alike" narrows it to the form's error group. */
function getScopeFilter(
  query: URLSearchParams,
  form: URLSearchParams,
  scope: string | undefined,
): JobsQuery | undefined {
  if (scope !== "alike") return scope === "all" ? parseJobsQuery(query) : undefined;
  const fields = [...form].filter(([field]) => /^(error|queue|name|since|until)$/.test(field));
  return { ...parseJobsQuery(query), status: "failed", error: "", ...Object.fromEntries(fields) };
}

/**
 * A browser sends blank fields for the filters that the operator has left out, and then previews
 * the action. In a script's request, a blank filter is more likely an unset variable.
 */
export function assertNoBlankFilter(query: URLSearchParams, form: URLSearchParams): void {
  if (!/:(all|alike)$/.test(form.get("action") ?? "") || form.has("preview")) return;
  const blank = [...query.keys()].find((field) => getQueryParam(query, field) === undefined);
  if (blank !== undefined)
    throw usageError(`The filter "${blank}" is empty, so nothing was changed. Give it a value.`);
}

/** Returns the jobs of a confirmed preview, those that match the scope, or those in the form. */
export async function selectJobs(
  request: PageRequest,
  form: URLSearchParams,
  scope: string | undefined,
): Promise<SelectedJobs> {
  const { admin, db, query } = request;
  if (scope === "all") query.delete("after");
  if (form.has("preview")) return readConfirmedJobs(request, form);
  const filter = getScopeFilter(query, form, scope);
  const ids = filter
    ? await admin.listJobIds(db, toJobSelection(filter))
    : parseJobIds(form, scope);
  return { ids: rejectIfTooManyJobs(ids), omitted: [] };
}

/** Maximum number of jobs that one request may change. More could run into a proxy timeout. */
export const MAX_JOBS_PER_ACTION = 100_000;

function rejectIfTooManyJobs(ids: readonly number[]): readonly number[] {
  if (ids.length <= MAX_JOBS_PER_ACTION) return ids;
  throw usageError(
    `${ids.length} jobs match, but the dashboard can change at most ${MAX_JOBS_PER_ACTION} at once. Filter by name or queue, or use the CLI, which has no limit.`,
  );
}

/** Maximum number of job ids in a form. This is well above the page size. */
const MAX_JOB_IDS_PER_FORM = 1_000;

/** The ids of the selected jobs, or of all jobs that the page showed. */
function parseJobIds(form: URLSearchParams, scope: string | undefined): readonly number[] {
  const ids = scope === "shown" ? (form.get("shown") ?? "").split(",") : form.getAll("job");
  if (ids.length > MAX_JOB_IDS_PER_FORM)
    throw usageError(`At most ${MAX_JOB_IDS_PER_FORM} jobs can be changed at once.`);
  return ids.filter((id) => id !== "").map(Number);
}
