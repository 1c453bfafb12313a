/** The "Run now" action of the schedules page. */
import { checkFunction } from "../base/options.js";
import type { PgDatabase } from "../db/executor.js";
import { currentJobName } from "../define/earlier-names.js";
import type { JobMap } from "../define/job-definition.js";
import type { SchedulerQueue } from "../features/schedules/create-scheduler.js";
import { checkSchedules, type ValidSchedule } from "../features/schedules/define.js";
import {
  type RunScheduleResult,
  runScheduleNow,
  type ScheduleToRun,
} from "../features/schedules/run-now.js";
import { type HtmlValue, html } from "./html.js";
import { encodeResults } from "./layout.js";
import type { Page, PageRequest } from "./request.js";

/**
 * Validates what "Run now" needs of the dashboard's options.
 *
 * @returns The code-defined schedules by name. Empty unless `allow` has `run-schedule`.
 */
export function checkRunnableSchedules(
  options: { readonly queue: object; readonly db: object; readonly schedules?: unknown },
  allow: ReadonlySet<string>,
): ReadonlyMap<string, ValidSchedule> {
  if (!allow.has("run-schedule")) return new Map();
  const { queue, db, schedules = {} } = options;
  checkFunction("createDashboard(): queue.enqueue", Reflect.get(queue, "enqueue"));
  checkFunction("createDashboard(): db.transaction", Reflect.get(db, "transaction"));
  const valid = checkSchedules(
    "createDashboard()",
    queue as SchedulerQueue<JobMap>,
    schedules,
    true,
  );
  return new Map(valid.map((schedule) => [schedule.name, schedule]));
}

/** Returns the schedule if this dashboard has the definitions that are needed to build its job. */
export function findRunnableSchedule(
  { schedules, appQueue: { jobs } }: PageRequest,
  name: string,
  key: string | undefined,
): ScheduleToRun | undefined {
  if (key === undefined) return schedules.get(name);
  return Object.hasOwn(jobs, currentJobName(jobs, name)) ? { name, key } : undefined;
}

/** Runs the schedule in a form. Returns the encoded result, or a page that says why it did not. */
export async function runSchedule(
  request: PageRequest,
  form: URLSearchParams,
): Promise<string | Page> {
  const name = form.get("name") ?? "";
  const schedule = findRunnableSchedule(request, name, form.get("key") ?? undefined);
  if (schedule === undefined) {
    const text = html`The code that this dashboard has loaded does not define <b>${name}</b>. Pass it the app's queue and schedules.`;
    return notRunPage(request, 404, text);
  }
  const queue = request.appQueue as unknown as SchedulerQueue<JobMap>;
  const result = await runScheduleNow(request.db as PgDatabase, queue, schedule);
  const { outcome } = result;
  if (outcome === "enqueued" || outcome === "debounced") return encodeResults([outcome]);
  return notRunPage(request, outcome === "missing" ? 404 : 409, explainRefusal(request, result));
}

function explainRefusal({ paths }: PageRequest, result: RunScheduleResult): HtmlValue {
  if ("jobId" in result) {
    const job = html`<a href="${paths.to({ page: "job", id: result.jobId })}">job #${result.jobId}</a>`;
    return result.outcome === "overlap"
      ? html`This schedule skips overlapping runs, and its ${job} has not finished. Wait for that job, or cancel it.`
      : html`The job would be a duplicate: its idempotency key belongs to ${job}.`;
  }
  return {
    reserved:
      "The job would have the same idempotency key as the next occurrence, which would then be dropped as a duplicate.",
    busy: "Another transaction has locked the schedule or the job's key. Try again.",
    missing: "The schedule was removed, or no scheduler has registered it yet.",
  }[result.outcome];
}

const notRunPage = ({ paths }: PageRequest, status: number, reason: HtmlValue): Page => ({
  status,
  title: "Nothing was enqueued",
  content: html`<h1>Nothing was enqueued</h1><p>${reason}</p>
<p><a href="${paths.to({ page: "schedules" })}">Back to the schedules</a></p>`,
});
