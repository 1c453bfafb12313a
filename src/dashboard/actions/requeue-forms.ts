/** The "Requeue anyway" form for jobs that a requeue skipped. */
import type { JobResult, RequeueResult } from "../../admin/index.js";
import type { Paths } from "../request.js";
import { type HtmlValue, html } from "../ui/html.js";
import { button } from "../ui/widgets.js";

const OVERRIDABLE_REASONS: readonly RequeueResult[] = ["handled", "gave_up", "unknown"];

/**
 * How many skipped jobs the "Requeue anyway" button covers. Their ids are sent in a redirect URL,
 * and proxies limit response headers to as little as 4 KB.
 */
const MAX_JOB_IDS_IN_URL = 200;
const MAX_JOB_LINKS = 10;

/** Encodes the ids of jobs that a requeue skipped, so the next page can offer "Requeue anyway". */
export function encodeSkippedIds(results: readonly JobResult<RequeueResult>[]): string {
  const ids = results
    .filter(({ answer }) => OVERRIDABLE_REASONS.includes(answer))
    .map(({ id }) => id);
  return ids.length === 0 ? "" : `.ids-${ids.slice(0, MAX_JOB_IDS_IN_URL).join("_")}`;
}

/**
 * Renders the "Requeue anyway" button for the jobs that the last requeue skipped. It submits their
 * ids, because a filter would also match jobs that have failed since.
 */
export function forceRequeueForm(paths: Paths, results: string | null): HtmlValue {
  const ids = /\.ids-(\d+(?:_\d+)*)$/.exec(results ?? "")?.[1]?.split("_", MAX_JOB_IDS_IN_URL);
  if (ids === undefined) return undefined;
  const links = ids
    .slice(0, MAX_JOB_LINKS)
    .map((id) => html` <a href="${paths.to({ page: "job", id: Number(id) })}">#${id}</a>`);
  return html`<form method="post"><input type="hidden" name="shown" value="${ids.join(",")}"><p>${button("requeue-force:shown", "Requeue anyway")}${links}${ids.length > MAX_JOB_LINKS && ` and ${ids.length - MAX_JOB_LINKS} more`}${ids.length === MAX_JOB_IDS_IN_URL && ` (at most ${MAX_JOB_IDS_IN_URL} at a time)`}</p></form>`;
}
