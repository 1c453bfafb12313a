/** The forms that throttle a queue or limit key, and that change its limit. */
import { toExecutor } from "../../admin-shared/arguments.js";
import { isPermissionDenied } from "../../db/errors/sql-errors.js";
import { formatGrantHint } from "../../db/grants/grants.js";
import {
  hasClaimLimit,
  type KeyLimit,
  type LimitOverride,
  type StartLimit,
  type StoredLimit,
} from "../../define/queue-limits.js";
import { usageError } from "../../errors.js";
import { readQueueLimits } from "../../features/limits/state-sql.js";
import type { Page, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { button, hiddenInput } from "../ui/widgets.js";

type CurrentLimit = Readonly<{ queue: string; limitKey: null; current: StoredLimit }>;

/** Prefers the app's limits to the stored ones, which workers write only when they claim. */
export async function readCurrentLimits(
  { admin, appQueue, db }: PageRequest,
  queues: readonly string[],
): Promise<readonly CurrentLimit[]> {
  const inApp = Object.values(appQueue.limits ? appQueue.jobs : {}).map(({ queue }) => queue);
  const others = queues.filter((queue) => !inApp.includes(queue));
  const stored = await readQueueLimits(toExecutor("dashboard", db), appQueue.tables, others);
  const overrides = await admin.listOverrides(db);
  return queues.flatMap((queue): CurrentLimit[] => {
    const code = appQueue.limits?.[queue];
    const set = overrides.find((each) => each.queue === queue && each.limitKey === null)?.limit;
    const perKey = code?.perKey && { ...code.perKey, ...set?.perKey };
    const current = code && hasClaimLimit(code) ? { ...code, ...set, perKey } : stored.get(queue);
    return current ? [{ queue, limitKey: null, current }] : [];
  });
}

/** Links to the form that changes a limit, filled in with the queue's current values. */
export function changeLimitLink(queue: string, limit: StoredLimit): Markup {
  const values = new URLSearchParams({ name: queue });
  for (const [prefix, part] of [
    ["", limit],
    ["key", limit.perKey],
  ] as const) {
    if (part?.running) values.set(`${prefix}running`, String(part.running));
    if (part?.starts) values.set(`${prefix}starts`, String(part.starts.count));
    if (part?.starts) values.set(`${prefix}seconds`, String(part.starts.perMs / 1_000));
  }
  return html`<a href="?${values.toString()}#change" aria-label="Change the limit of ${queue}">Change</a>`;
}

/** Renders the form of the action `set-throttle` or `set-limit`, filled in with `values`. */
export function limitForm(action: string, queues: readonly string[], values: URLSearchParams) {
  const select = (name: string, label: string, options: readonly string[]): Markup =>
    html`<label>${label} <select name="${name}" required>${[...new Set([...options, ...values.getAll(name)])].map((each) => html`<option value="${each}"${each === values.get(name) && html` selected`}>${each}</option>`)}</select></label>`;
  const field = (name: string, label: string): Markup =>
    html`<label>${label} <input name="${name}" value="${values.get(name)}"${name !== "key" && html` inputmode="numeric"`} autocomplete="off" autocapitalize="off"></label>`;
  // The error page offers the same queues without reading the database, which may be what failed.
  const offered = queues.map((queue) => hiddenInput("offered", queue));
  const start = html`<form method="post" action="?" class="limit-form">${offered}${select("name", "Queue", ["", ...queues])}${field("key", "Limit key (blank: whole queue)")}`;
  if (action === "set-throttle")
    return html`<h2>Hold a queue or a customer for a time</h2>${start}${field("for", "For how long")}${select("unit", "Unit", ["minutes", "hours", "days"])}
<p class="none">Its jobs wait until this throttle ends. Running jobs continue, and jobs that a worker has already fetched still start.</p><p>${button("set-throttle", "Hold")}</p></form>`;
  return html`<h2 id="change">Change a limit</h2>${start}<p class="none">A blank field keeps its current value. The values that you submit outlast deploys, until you reset them.</p>
${field("running", "Jobs at once")}${field("starts", "Starts per period")}${field("seconds", "Period in seconds")}<p class="none">For a whole queue, you can also change the limit that each of its keys gets:</p>
${field("keyrunning", "Jobs at once per key")}${field("keystarts", "Starts per key and period")}${field("keyseconds", "Key's period in seconds")}<p>${button("set-limit", "Change limit")}</p></form>`;
}

/** Adds a submitted form to its error page, so that the operator's input is not lost. */
export function addLimitForm(page: Page, from: PageRequest, form: URLSearchParams, error: unknown) {
  const action = form.get("action");
  if (action !== "set-throttle" && action !== "set-limit") return page;
  const grant = `insert on "${from.tables.schema}"."${from.tables.prefix}limits"`;
  const content = html`<div role="alert" data-live="0">${page.content}${action === "set-throttle" && isPermissionDenied(error) && html`<p>${formatGrantHint([grant], "<role>")}</p>`}</div>${limitForm(action, form.getAll("offered"), form)}<a href="?">Back</a>`;
  return { ...page, content };
}

/** Returns what was filled in, completing half a rate from `rate`. The admin API checks ranges. */
function parseLimit(form: URLSearchParams, prefix: "" | "key", rate?: StartLimit): KeyLimit {
  const read = (name: string): string | undefined => form.get(prefix + name)?.trim();
  const [running, count, seconds] = ["running", "starts", "seconds"].map(read);
  if (!count !== !seconds && !rate)
    throw usageError("A new rate needs both its starts and its period.");
  const period = rate && !seconds ? { perMs: rate.perMs } : { per: { seconds: Number(seconds) } };
  const starts = { count: Number(count || rate?.count), ...period };
  return { ...(running && { running: Number(running) }), ...((count || seconds) && { starts }) };
}

/** Returns the override that the form asks for, given the old one and the queue's current limit. */
function mergeLimit(form: URLSearchParams, old: StoredLimit, current?: StoredLimit): LimitOverride {
  const inherited = form.get("key") ? current?.perKey : current;
  const own = parseLimit(form, "", old.starts ?? inherited?.starts);
  const perKey = parseLimit(form, "key", current?.perKey?.starts);
  const keys = Object.keys(perKey).length > 0 && { perKey: { ...old.perKey, ...perKey } };
  return { ...old, ...own, ...keys };
}

/** Performs either form's action, and returns the result for the redirect's URL. */
export async function submitLimitForm(
  request: PageRequest,
  form: URLSearchParams,
): Promise<string> {
  const { admin, db } = request;
  const limitKey = form.get("key") || null;
  const target = { queue: form.get("name") ?? "", ...(limitKey !== null && { limitKey }) };
  if (String(form.get("action")).startsWith("set-throttle")) {
    const duration = { [form.get("unit") ?? "minutes"]: Number(form.get("for")) };
    const { until, notes } = await admin.setThrottle(db, target, { duration });
    return [`throttled-1.until-${Number(until)}`, ...notes].join(".");
  }
  // `setLimit` replaces the whole override. The queue's own is listed before those of its keys.
  const [first] = await admin.listOverrides(db, { ...target, limit: 1 });
  const old = first?.limitKey === limitKey ? first.limit : {};
  const [row] = await readCurrentLimits(request, [target.queue]);
  const isChanged = await admin.setLimit(db, target, mergeLimit(form, old, row?.current));
  return isChanged ? "limit_set-1" : "unchanged-1";
}
