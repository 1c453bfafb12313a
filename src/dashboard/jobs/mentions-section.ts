/**
 * The jobs that mention a search's text. The search's own page has only a link to them, so that no
 * scan can delay or lose an exact match. Its script follows that link, and then the next ones.
 */

import { checkInteger } from "../../base/options.js";
import { listSoughtValues } from "../../operator/search/copied-text.js";
import { printSearch, quote, type Search } from "../../operator/search/grammar.js";
import { findMentions } from "../../operator/search/mentions.js";
import type { Page, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { joinWithOr, relativeTime } from "../ui/widgets.js";
import { jobsTable, loadListDetails } from "./job-table.js";
import { readSearch, searchUrl } from "./read-search.js";

const PAGE_SIZE = 50;
/** The script shows progress after each response. A person who follows links wants fewer. */
const BUDGET_MS = { script: 300, link: 2_000 };

const nextLink = (
  { paths }: PageRequest,
  search: Search,
  mentions: string,
  label: string,
): Markup =>
  html`<a rel="next" href="${paths.to({ page: "search" }, { q: printSearch(search), mentions })}">${label}</a>`;

function heading(request: PageRequest, { filters, text }: Search): Markup {
  const values = listSoughtValues(text);
  const links = values
    .slice(0, 5)
    .map(
      (value) =>
        html`<a href="${searchUrl(request, { filters, text: quote(value.text) })}">${value.text}</a>`,
    );
  return html`<h2 id="mentions-title">Jobs that mention <bdi>${text.trim()}</bdi></h2>
<p class="none">${values.length > 1 && html`A job must have every word. You can also search for ${joinWithOr(links)} alone.`}
${!request.showPayloads && "Payloads are hidden, and are not searched."}</p>`;
}

/**
 * After an exact match, the script reads only the newest jobs, unless the user asks for more. A
 * number is no such match, since any order's number is also the id of some job.
 */
export const mentionsSection = (request: PageRequest, search: Search, isMiss: boolean): Markup =>
  html`<section id="mentions" data-keep data-follow="${isMiss || /^\s*#?\d+\s*$/.test(search.text) ? "all" : "once"}" data-size="${PAGE_SIZE}">
${heading(request, search)}
<p class="none reach"><span role="status"></span> <b role="alert"></b> ${nextLink(request, search, "newest", "Search for mentions")}</p></section>`;

export const isMentionsPage = ({ paths, query }: PageRequest): boolean =>
  paths.route?.page === "search" && query.has("mentions");

/** The `mentions` parameter is `newest`, or the id at which the previous page stopped. */
export async function mentionsPage(request: PageRequest): Promise<Page> {
  const { appQueue, query, isRefresh, now } = request;
  const search = readSearch(request);
  const start = query.get("mentions");
  const before = start === "newest" ? Number.MAX_SAFE_INTEGER : Number(start);
  checkInteger("mentions", before, 1, Number.MAX_SAFE_INTEGER);
  const budgetMs = isRefresh ? BUDGET_MS.script : BUDGET_MS.link;
  const sought = {
    ...search,
    hasPayloads: request.showPayloads,
    before,
    limit: PAGE_SIZE,
    budgetMs,
  };
  const page = await findMentions(request, appQueue.jobs, sought);
  // The matching field takes the place of the payload's start.
  const listed = await loadListDetails({ ...request, showPayloads: false }, page.jobs);
  const rows = listed.map((job, index) => ({ ...job, mention: page.jobs[index]?.mention }));
  const reach = page.reached
    ? html`jobs enqueued ${relativeTime(page.reached.createdAt, now)}`
    : "the oldest job";
  const title = `Search for ${search.text.trim()}`;
  return {
    status: 200,
    title,
    content: html`<h1 id="title" data-live="0">${title}</h1>
<p><a href="${searchUrl(request, search)}">Back to the exact matches</a></p>
<section id="mentions">${heading(request, search)}
${rows.length > 0 ? jobsTable(request, {}, rows, false) : html`<p>None found${start !== "newest" && " among these older jobs"}.</p>`}
<p class="none reach"><span role="status">Searched back to ${reach}.</span>
${page.reached && nextLink(request, search, String(page.reached.id), "Search further")}</p></section>`,
  };
}
