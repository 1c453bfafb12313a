/** The forms that throttle a queue or limit key, and that change its limit. */
import { isPermissionDenied } from "../../db/errors/sql-errors.js";
import { formatGrantHint } from "../../db/grants/grants.js";
import { usageError } from "../../errors.js";
import type { Page, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { button } from "../ui/widgets.js";

/** Renders the form of the action `set-throttle` or `set-limit`, filled in with `values`. */
export function limitForm(action: string, queues: readonly string[], values: URLSearchParams) {
  const select = (name: string, label: string, options: readonly string[]): Markup =>
    html`<label>${label} <select name="${name}" required>${[...new Set([...options, ...values.getAll(name)])].map((each) => html`<option value="${each}"${each === values.get(name) && html` selected`}>${each}</option>`)}</select></label>`;
  const field = (name: string, label: string): Markup =>
    html`<label>${label} <input name="${name}" value="${values.get(name)}"${name !== "key" && html` inputmode="numeric"`} autocomplete="off" autocapitalize="off"></label>`;
  const start = html`<form method="post" class="limit-form">${select("name", "Queue", ["", ...queues])}${field("key", "Limit key (blank: whole queue)")}`;
  if (action === "set-throttle")
    return html`<h2>Hold a queue or a customer for a time</h2>${start}${field("for", "For how long")}${select("unit", "Unit", ["minutes", "hours", "days"])}
<p class="none">Its jobs wait until this throttle ends. Running jobs continue, and jobs that a worker has already fetched still start.</p><p>${button("set-throttle", "Hold")}</p></form>`;
  return html`<h2>Change a limit</h2>${start}<p class="none">A blank field keeps its current value. The change outlasts deploys, until you reset it.</p>
${field("running", "Jobs at once")}${field("starts", "Starts per period")}${field("seconds", "Period in seconds")}<p class="none">For a whole queue, you can also change the limit that each of its keys gets:</p>
${field("keyrunning", "Jobs at once per key")}${field("keystarts", "Starts per key and period")}${field("keyseconds", "Key's period in seconds")}<p>${button("set-limit", "Change limit")}</p></form>`;
}

/** Adds a submitted form to its error page, so that the operator's input is not lost. */
export function addLimitForm(page: Page, from: PageRequest, form: URLSearchParams, error: unknown) {
  const action = form.get("action");
  if (action !== "set-throttle" && action !== "set-limit") return page;
  const grant = `insert on "${from.tables.schema}"."${from.tables.prefix}limits"`;
  const content = html`<div role="alert" data-live="0">${page.content}${action === "set-throttle" && isPermissionDenied(error) && html`<p>${formatGrantHint([grant], "<role>")}</p>`}</div>${limitForm(action, from.defined.queues, form)}<a href="?">Back</a>`;
  return { ...page, content };
}

/** Returns only the fields that were filled in. The admin API checks their ranges. */
function parseLimit(form: URLSearchParams, prefix: "" | "key") {
  const read = (name: string): string | undefined => form.get(prefix + name)?.trim();
  const [running, count, seconds] = ["running", "starts", "seconds"].map(read);
  if (!count !== !seconds) throw usageError("A rate needs both its starts and its period.");
  const starts = { count: Number(count), per: { seconds: Number(seconds) } };
  return { ...(running && { running: Number(running) }), ...(count && { starts }) };
}

/** Performs either form's action, and returns the result for the redirect's URL. */
export async function submitLimitForm({ admin, db }: PageRequest, form: URLSearchParams) {
  const limitKey = form.get("key") || null;
  const target = { queue: form.get("name") ?? "", ...(limitKey !== null && { limitKey }) };
  if (String(form.get("action")).startsWith("set-throttle")) {
    const duration = { [form.get("unit") ?? "minutes"]: Number(form.get("for")) };
    const { until, notes } = await admin.setThrottle(db, target, { duration });
    return [`throttled-1.until-${Number(until)}`, ...notes].join(".");
  }
  const [own, perKey] = [parseLimit(form, ""), parseLimit(form, "key")];
  // `setLimit` replaces the whole override. The queue's own is listed before those of its keys.
  const [first] = await admin.listOverrides(db, { ...target, limit: 1 });
  const old = first?.limitKey === limitKey ? first.limit : {};
  const keys = Object.keys(perKey).length > 0 && { perKey: { ...old.perKey, ...perKey } };
  const isChanged = await admin.setLimit(db, target, { ...old, ...own, ...keys });
  return isChanged ? "limit_set-1" : "unchanged-1";
}
