/**
 * The links between the pages of a list. A cursor leads only forward, so each page's URL also has
 * `seen`, the number of jobs before it, and in `back` the same two values for the earlier pages.
 */
import type { ScannedJobPage } from "../../operator/lists/fill-page.js";
import type { PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";

/** Has room for about 40 earlier pages. Proxies commonly refuse a URL of 8,000 characters. */
const MAX_QUERY_LENGTH = 4_000;

interface Position {
  readonly after: string | undefined;
  readonly seen: number | undefined;
}

const cursorName = ({ paths }: PageRequest): string =>
  paths.route?.page === "recent" ? "before" : "after";

const toPosition = (seen: string, after: string | null | undefined): Position =>
  after
    ? { after, seen: /^\d{1,15}$/.test(seen) ? Number(seen) : undefined }
    : { after: undefined, seen: 0 };

export const readPosition = (request: PageRequest): Position =>
  toPosition(request.query.get("seen") ?? "", request.query.get(cursorName(request)));

function pageUrl(request: PageRequest, { after, seen }: Position, back: string[] = []): string {
  const params = new URLSearchParams(request.query);
  for (const name of [cursorName(request), "seen", "back", "told", "groups"]) params.delete(name);
  if (after !== undefined) params.set(cursorName(request), after);
  if (after !== undefined && seen !== undefined) params.set("seen", String(seen));
  for (const entry of back) params.append("back", entry);
  const url = `?${params.toString()}`;
  const isTooLong = url.length > MAX_QUERY_LENGTH && back.length > 1;
  return isTooLong ? pageUrl(request, { after, seen }, back.slice(1)) : url;
}

function previousLink(request: PageRequest, back: readonly string[]): Markup | false {
  const [, seen, after] = /^(\d*)\.(.*)$/s.exec(back.at(-1) ?? "") ?? [];
  if (seen === undefined) return false;
  const href = pageUrl(request, toPosition(seen, after), back.slice(0, -1));
  return html`<a rel="prev" href="${href}">Previous page</a>`;
}

export function pager(request: PageRequest, { jobs, next, searched }: ScannedJobPage): Markup {
  const { after, seen } = readPosition(request);
  const back = after === undefined ? [] : request.query.getAll("back");
  const onward = { after: next ?? undefined, seen: seen === undefined ? seen : seen + jobs.length };
  const nextUrl = pageUrl(request, onward, [...back, `${seen ?? ""}.${after ?? ""}`]);
  return html`<nav class="pager" aria-label="Pagination">
${after !== undefined && html`<a href="${pageUrl(request, toPosition("", null))}">First page</a>`}
${previousLink(request, back)}
${next !== null && html`<a rel="next" href="${nextUrl}">${searched > 0 ? "Search further" : "Next page"}</a>`}
</nav>`;
}
