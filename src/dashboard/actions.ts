/** Performs the action of a submitted dashboard form, such as cancel, requeue or pause. */

import type { JobResult, LimitTarget, QueueAdmin, RequeueOptions } from "../admin/index.js";
import { getFailureHookWarning } from "../admin/requeue/requeue.js";
import { toExecutor } from "../admin-shared/arguments.js";
import { parseTimestamp } from "../admin-shared/parse-timestamp.js";
import type { PgExecutor } from "../db/executor.js";
import { usageError } from "../errors.js";
import { html } from "./html.js";
import { encodeResults } from "./layout.js";
import { freeKey } from "./removed-jobs.js";
import {
  type Page,
  type PageRequest,
  parseJobsQuery,
  type Route,
  toJobSelection,
} from "./request.js";
import { encodeSkippedIds } from "./requeue-forms.js";
import { withRescheduleForm } from "./reschedule-form.js";
import { runSchedule } from "./run-schedule.js";
import { confirmationPage, messagePage } from "./widgets.js";

/** What an action did to each job, queue or schedule, such as "requeued" or "paused". */
type ResultCodes = readonly string[];

type JobAction = (
  admin: QueueAdmin,
  db: PgExecutor,
  ids: readonly number[],
) => Promise<ResultCodes>;

const toResultCodes = (changed: readonly JobResult<string>[]): ResultCodes =>
  changed.map(({ answer, despite }) => (despite === undefined ? answer : `despite_${despite}`));

type GetRequeueOptions = (step: string) => RequeueOptions;

const REQUEUE_ACTIONS: ReadonlyMap<string, GetRequeueOptions> = new Map<string, GetRequeueOptions>([
  ["requeue", () => ({})],
  ["requeue-force", () => ({ force: true })],
  ["requeue-from-start", () => ({ fromStart: true })],
  ["requeue-from", (from) => ({ from })],
]);

async function requeue(
  request: PageRequest,
  form: URLSearchParams,
  ids: readonly number[],
  options: RequeueOptions,
): Promise<string | Page> {
  const { admin, db, tables } = request;
  if (!form.has("confirmed")) {
    const warning = await getFailureHookWarning(toExecutor("requeue", db), tables, ids, options);
    if (warning !== undefined) return confirmationPage(request, form, "requeue", warning);
  }
  const results = await admin.requeueMany(db, ids, options);
  // The "Requeue anyway" button for skipped jobs never repeats completed steps. So offer it only if
  // the user did not ask to repeat steps with `fromStart` or `from`.
  const resumes = options.fromStart === undefined && options.from === undefined;
  return encodeResults(toResultCodes(results)) + (resumes ? encodeSkippedIds(results) : "");
}

/** Cancels jobs. Returns one result code per job, plus "child" for each unfinished child job. */
async function cancel(
  admin: QueueAdmin,
  db: PgExecutor,
  ids: readonly number[],
): Promise<ResultCodes> {
  const results = toResultCodes(await admin.cancelMany(db, ids));
  const requestedIds = new Set(ids);
  const children = await admin.listOpenChildren(db, ids);
  return [...results, ...children.filter((id) => !requestedIds.has(id)).map(() => "child")];
}

const JOB_ACTIONS: ReadonlyMap<string, JobAction> = new Map<string, JobAction>([
  ["cancel", cancel],
  [
    "cancel-with-children",
    async (admin, db, ids) =>
      cancel(admin, db, [...ids, ...(await admin.listOpenChildren(db, ids))]),
  ],
  ["skip", async (admin, db, ids) => toResultCodes(await admin.skipMany(db, ids))],
  ["run-now", async (admin, db, ids) => toResultCodes(await admin.runNowMany(db, ids))],
]);

export function notEnabledPage(action: string): Page {
  const text = `To enable this action, add "${action}" to the allow option of createDashboard().`;
  return messagePage(403, "Action not allowed", text);
}

async function confirmDeletePage({ admin, db, query }: PageRequest, id: number): Promise<Page> {
  const key = (await admin.getJob(db, id))?.idempotencyKey;
  const title = "Confirm delete";
  const content = html`<h1 data-live="0">${title}</h1><p>Job ${id} will be permanently deleted, with its steps, output and result.</p>
<form method="post"><input type="hidden" name="action" value="delete"><input type="hidden" name="job" value="${id}">
${key && html`<p><label><input type="checkbox" name="freeKey"> Also free its idempotency key <code>${key}</code>, so that the job can be enqueued again</label></p>`}
<button name="confirmed" value="yes">Delete</button> <a href="?${query.toString()}">Back</a></form>`;
  return { status: 200, title, content };
}

async function deleteJob(
  request: PageRequest,
  form: URLSearchParams,
  id: number,
): Promise<string | Page> {
  if (!form.has("confirmed")) return confirmDeletePage(request, id);
  const answer = await request.admin.deleteJob(request.db, id, { freeKey: form.has("freeKey") });
  return encodeResults([answer === "deleted" && form.has("freeKey") ? "key_freed" : answer]);
}

/** Reschedules or deletes a single job, or runs a schedule, if the app has enabled that action. */
async function performOptInAction(
  request: PageRequest,
  form: URLSearchParams,
  action: string,
): Promise<string | Page> {
  const { admin, db, allow } = request;
  const permission = action === "free-key" ? "delete" : action;
  if (!allow.has(permission)) return notEnabledPage(permission);
  if (action === "run-schedule") return runSchedule(request, form);
  const id = Number(form.get("job"));
  if (action === "free-key") return freeKey(request, form, id);
  if (action === "delete") return deleteJob(request, form, id);
  const runAt = parseTimestamp("The due time", form.get("runAt") ?? "");
  const result = await admin.reschedule(db, id, { runAt });
  if (result !== "busy") return encodeResults([result]);
  const text = "The job is locked by another transaction. Try again.";
  return withRescheduleForm(messagePage(409, "Not rescheduled", text), request, form);
}

/** Performs an action on a queue, limit key or schedule, and returns its result code. */
async function actOnQueueOrSchedule(
  { admin, db }: PageRequest,
  form: URLSearchParams,
  action: string,
): Promise<string> {
  const name = form.get("name") ?? "";
  // Set only in forms that act on one limit key, or on a user schedule (identified by its key).
  const key = form.get("key");
  const target: LimitTarget = key === null ? { queue: name } : { queue: name, limitKey: key };
  const actions = new Map<string, () => Promise<string>>([
    ["pause-queue", () => admin.pauseQueue(db, name)],
    ["resume-queue", () => resultIfChanged("resumed", admin.resumeQueue(db, name))],
    ["clear-throttle", () => resultIfChanged("hold_ended", admin.clearThrottle(db, target))],
    ["reset-limit", () => resultIfChanged("limit_reset", admin.setLimit(db, target, null))],
    [
      "pause-schedule",
      () =>
        key === null ? admin.pauseSchedule(db, name) : admin.pauseUserSchedule(db, { name, key }),
    ],
    [
      "resume-schedule",
      () =>
        key === null ? admin.resumeSchedule(db, name) : admin.resumeUserSchedule(db, { name, key }),
    ],
  ]);
  const perform = actions.get(action);
  if (perform !== undefined) return perform();
  throw usageError(
    "The form has no action. Middleware may have already consumed the request body: mount the dashboard before body parsers.",
  );
}

const resultIfChanged = async (code: string, hasChanged: Promise<boolean>): Promise<string> =>
  (await hasChanged) ? code : "unchanged";

/** Deprecated names, which pages rendered by an earlier release still submit. */
const RENAMED_ACTIONS: ReadonlyMap<string, string> = new Map([
  ["end-hold", "clear-throttle"],
  ["requeue-anew", "requeue-from-start"],
]);

/**
 * Performs the action named in a form.
 *
 * @returns The results, encoded for the redirect URL, or a confirmation or error page.
 * @throws {QueueError} `INVALID_OPTION` if the action is unknown.
 */
export async function performAction(
  request: PageRequest,
  form: URLSearchParams,
  route: Route,
): Promise<string | Page> {
  const { admin, db } = request;
  const [submitted = "", scope] = (form.get("action") ?? "").split(":");
  const action = RENAMED_ACTIONS.get(submitted) ?? submitted;
  if (["reschedule", "delete", "free-key", "run-schedule"].includes(action))
    return performOptInAction(request, form, action);
  const jobAction = JOB_ACTIONS.get(action);
  if (jobAction !== undefined)
    return encodeResults(await jobAction(admin, db, await resolveJobIds(request, form, scope)));
  const options = REQUEUE_ACTIONS.get(action)?.(form.get("step") ?? "");
  if (options === undefined)
    return encodeResults([await actOnQueueOrSchedule(request, form, action)]);
  const ids = await resolveJobIds(request, form, scope);
  // A requeue from a job list skips jobs whose failure has already been handled, for example by a
  // parent job. The job detail page has warned the operator about this, so it requeues them anyway.
  return requeue(request, form, ids, { ...options, evenIfHandled: route.page === "job" });
}

/**
 * Resolves the jobs that a form applies to: all that match the list's filter (scope "all"), all
 * that failed with the same error (scope "alike"), or the ids in the form.
 */
async function resolveJobIds(
  { admin, db, query }: PageRequest,
  form: URLSearchParams,
  scope: string | undefined,
): Promise<readonly number[]> {
  if (scope === "alike") {
    const getField = (field: string): string | undefined => form.get(field) ?? undefined;
    const [error = "", queue, name] = ["error", "queue", "name"].map(getField);
    const failedIds = await admin.listJobIds(db, { status: "failed", error, queue, name });
    return rejectIfTooManyJobs(failedIds);
  }
  if (scope !== "all") return parseJobIds(form, scope);
  const ids = await admin.listJobIds(db, toJobSelection(parseJobsQuery(query)));
  query.delete("after");
  return rejectIfTooManyJobs(ids);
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
