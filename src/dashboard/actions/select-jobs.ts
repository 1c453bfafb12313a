/** Plans the change that a form asks for, and either previews it or carries it out. */

import type { RequeueOptions } from "../../admin/index.js";
import { usageError } from "../../errors.js";
import { type ChangeOutcome, carryOut, findChildrenLeft } from "../../operator/bulk/carry-out.js";
import {
  type ChangePlan,
  getLeftOut,
  type JobChange,
  planChange,
  planUnseen,
} from "../../operator/bulk/plan.js";
import { toJobSelection } from "../../operator/search/filters.js";
import {
  getQueryParam,
  type JobsQuery,
  type Page,
  type PageRequest,
  parseJobsQuery,
  type Route,
} from "../request.js";
import { encodeResults } from "../ui/layout.js";
import {
  acceptOffer,
  BULK_ACTIONS,
  decodePlan,
  previewPage,
  startsOtherWork,
} from "./bulk-preview.js";
import { confirmRequeue, encodeSkippedIds, parseFromStep, toResultCode } from "./requeue-forms.js";

/** The scope of "cancel:all" is "all". Without one, the form names its jobs one by one. */
export function parseAction(
  form: URLSearchParams,
): readonly [action: string, scope: string | undefined] {
  const [action = "", scope] = (form.get("action") ?? "").split(":");
  return [action, scope];
}

/** Returns undefined if the form's action is not one of those that take several jobs. */
export function toJobChange(form: URLSearchParams, route: Route): JobChange | undefined {
  // A requeue from a job list skips jobs whose failure has already been handled, for example by a
  // parent job. The job detail page has warned the operator about this, so it requeues them anyway.
  const requeue = (options: RequeueOptions): JobChange => ({
    action: "requeue",
    options: {
      ...options,
      evenIfHandled: route.page === "job",
      reuseResults: form.has("reuseResults"),
    },
  });
  return new Map<string, JobChange>([
    ["cancel", { action: "cancel", root: Number(form.get("childrenOf")) || undefined }],
    ["cancel-with-children", { action: "cancel" }],
    ["skip", { action: "skip" }],
    ["run-now", { action: "run-now" }],
    ["requeue", requeue({})],
    ["requeue-force", requeue({ force: true })],
    ["requeue-from-start", requeue({ fromStart: true })],
    ["requeue-from", requeue({ from: form.get("step") ?? parseFromStep(form) ?? "" })],
  ]).get(parseAction(form)[0]);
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
  rejectIfTooManyJobs(extended.matched);
  return previewPage(request, form, extended);
}

async function previewSelection(
  request: PageRequest,
  form: URLSearchParams,
  route: Route,
): Promise<Page | undefined> {
  const [action, scope] = parseAction(form);
  const change = BULK_ACTIONS.has(action) ? toJobChange(form, route) : undefined;
  if (change === undefined || (scope === undefined && route.page !== "jobs"))
    return previewSingleCancel(request, form);
  const { ids, filter } = await selectJobs(request, form);
  if (ids.length === 0 && filter === undefined) return undefined;
  const plan = await planChange(request, change, ids, scope === undefined ? ids : []);
  return previewPage(request, form, plan, filter);
}

/** A job's own Cancel buttons ask only if they would set other work going. */
async function previewSingleCancel(
  request: PageRequest,
  form: URLSearchParams,
): Promise<Page | undefined> {
  if (!/^cancel(-with-children)?$/.test(String(form.get("action")))) return undefined;
  const plan = await planForm(request, form, { action: "cancel" });
  if (!(await startsOtherWork(request, plan))) return undefined;
  const { change, matched } = plan;
  // Confirming adds this job's later children, but not those of a parent that is included.
  form.set("action", "cancel");
  if ("root" in change && change.root) form.set("childrenOf", String(change.root));
  return previewPage(request, form, await planChange(request, change, matched, matched));
}

/** A script has seen no preview, so its request means every job that it selects. */
async function planForm(
  request: PageRequest,
  form: URLSearchParams,
  change: JobChange,
): Promise<ChangePlan> {
  if (form.has("preview")) return decodePlan(form, change);
  const [action] = parseAction(form);
  const { ids } = await selectJobs(request, form);
  const plan = { ...planUnseen(change, ids), includesScheduled: !form.has("retryOnly") };
  if (action !== "cancel-with-children") return plan;
  const matched = ids.concat(await request.admin.listOpenChildren(request.db, ids));
  return planUnseen({ action: "cancel", root: ids.length === 1 ? ids[0] : undefined }, matched);
}

/** @returns The results, encoded for the redirect URL, or a page that asks for confirmation. */
export async function changeSelectedJobs(
  request: PageRequest,
  form: URLSearchParams,
  change: JobChange,
): Promise<string | Page> {
  const [action, scope] = parseAction(form);
  if (scope === "all") request.query.delete("after");
  const plan = await planForm(request, form, change);
  const question = await confirmRequeue(request, form, plan);
  if (question !== undefined) return question;
  const outcome = await carryOut(request, plan);
  const codes = getResultCodes(plan, outcome, form.has("preview"));
  const children = change.action === "cancel" ? await findChildrenLeft(request, outcome) : [];
  const encoded = encodeResults(codes.concat(children?.map(() => "child") ?? "children_unknown"));
  // "Requeue anyway" never repeats completed steps, so it is no answer to a request for that.
  const resumes = /^requeue(-force)?$/.test(action);
  return resumes ? encoded + encodeSkippedIds(outcome.results) : encoded;
}

function getResultCodes(
  plan: ChangePlan,
  { results, changedIds }: ChangeOutcome,
  wasPreviewed: boolean,
): readonly string[] {
  // A preview counts the parents and children of a requeue too, which have no result.
  const counted = plan.change.action === "requeue" && wasPreviewed ? changedIds : new Set();
  return [
    Array.from(counted, () => "requeued"),
    results.filter(({ id }) => !counted.has(id)).map(toResultCode),
    getLeftOut(plan).flatMap((id) => (counted.has(id) ? [] : "scheduled")),
  ].flat();
}

/** The scope "all" applies the list's filter. "alike" narrows it to the form's error group. */
function getScopeFilter(query: URLSearchParams, form: URLSearchParams): JobsQuery | undefined {
  const [, scope] = parseAction(form);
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

/** Returns the jobs that match the scope's filter, or else those in the form. */
async function selectJobs(
  { admin, db, query }: PageRequest,
  form: URLSearchParams,
): Promise<{ readonly ids: readonly number[]; readonly filter: JobsQuery | undefined }> {
  const filter = getScopeFilter(query, form);
  const ids = filter ? await admin.listJobIds(db, toJobSelection(filter)) : parseJobIds(form);
  rejectIfTooManyJobs(ids);
  return { ids, filter };
}

/** Maximum number of jobs that one request may change. More could run into a proxy timeout. */
export const MAX_JOBS_PER_ACTION = 100_000;

function rejectIfTooManyJobs({ length }: readonly number[]): void {
  if (length > MAX_JOBS_PER_ACTION)
    throw usageError(
      `${length} jobs match, but the dashboard can change at most ${MAX_JOBS_PER_ACTION} at once. Filter by name or queue, or use the CLI, which has no limit.`,
    );
}

/** Maximum number of job ids in a form. This is well above the page size. */
const MAX_JOB_IDS_PER_FORM = 1_000;

/** The ids of the selected jobs, or of all jobs that the page showed. */
function parseJobIds(form: URLSearchParams): readonly number[] {
  const isShown = parseAction(form)[1] === "shown";
  const ids = isShown ? (form.get("shown") ?? "").split(",") : form.getAll("job");
  if (ids.length > MAX_JOB_IDS_PER_FORM)
    throw usageError(`At most ${MAX_JOB_IDS_PER_FORM} jobs can be changed at once.`);
  return ids.filter((id) => id !== "").map(Number);
}
