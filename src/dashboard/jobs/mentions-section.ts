/**
 * The jobs that mention a search's text. The search's own page has only a link to them, so that no
 * scan can delay or lose an exact match. Its script follows that link, and then the next ones.
 */

import { checkInteger } from "../../base/options.js";
import {
  findMentions,
  type MentionQuery,
  parseMentionQuery,
} from "../../operator/search/mentions.js";
import type { Page, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { joinWithOr, relativeTime } from "../ui/widgets.js";
import { jobsTable, loadListDetails } from "./job-table.js";
import { lookupUrl } from "./search-text.js";

const PAGE_SIZE = 50;
/** The script shows progress after each response. A person who follows links wants fewer. */
const BUDGET_MS = { script: 300, link: 2_000 };

const nextLink = ({ paths }: PageRequest, q: string, mentions: string, label: string): Markup =>
  html`<a rel="next" href="${paths.to({ page: "search" }, { q, mentions })}">${label}</a>`;

/** Says how the text was read, and links to its other readings. */
function explainReading(request: PageRequest, typed: string, query: MentionQuery): Markup | false {
  const { text, values, name } = query;
  const link = (q: string): Markup => html`<a href="${lookupUrl(request, q)}">${q}</a>`;
  const eachAlone = (texts: readonly string[]): Markup =>
    html`You can also search for ${joinWithOr(texts.slice(0, 5).map(link))} alone`;
  if (values.some((value) => value.text !== text))
    return html`${eachAlone(values.map((value) => value.text))}, in any field.`;
  const [first = "", ...others] = /["'“‘„«`<]/.test(typed) ? [] : typed.split(/\s+/);
  const words = text.split(/\s+/);
  if (name === undefined && others.length >= words.length)
    return html`The word <bdi>${first}</bdi> was taken as a label, and does not narrow the search.
${eachAlone([text])}, or for the phrase ${link(`"${typed}"`)}.`;
  const isPhrase = others.length > 0 && words.length > 1;
  return isPhrase && html`These words must occur together, in this order. ${eachAlone(words)}.`;
}

function heading(request: PageRequest, typed: string): Markup {
  const query = parseMentionQuery(typed, request.appQueue.jobs);
  const { text, name } = query;
  const reading = explainReading(request, typed, query);
  return html`<h2 id="mentions-title">${name === undefined ? "Jobs" : html`<bdi>${name}</bdi> jobs`} that mention <bdi>${text}</bdi></h2>
${reading && html`<p class="none">${reading}</p>`}`;
}

/** After an exact match, the script reads only the newest jobs, unless the user asks for more. */
export const mentionsSection = (
  request: PageRequest,
  typed: string,
  isMiss: boolean,
): Markup | false =>
  request.showPayloads &&
  html`<section id="mentions" data-keep data-follow="${isMiss ? "all" : "once"}" data-size="${PAGE_SIZE}">
${heading(request, typed)}
<p class="none reach"><span role="status"></span> <b role="alert"></b> ${nextLink(request, typed, "newest", "Search payloads")}</p></section>`;

export const isMentionsPage = ({ paths, query }: PageRequest): boolean =>
  paths.route?.page === "search" && query.has("mentions");

/** The `mentions` parameter is `newest`, or the id at which the previous page stopped. */
export async function mentionsPage(request: PageRequest): Promise<Page> {
  const { appQueue, query, isRefresh, now } = request;
  const typed = query.get("q")?.trim() ?? "";
  const start = query.get("mentions");
  const before = start === "newest" ? Number.MAX_SAFE_INTEGER : Number(start);
  checkInteger("mentions", before, 1, Number.MAX_SAFE_INTEGER);
  const budgetMs = isRefresh ? BUDGET_MS.script : BUDGET_MS.link;
  const sought = { ...parseMentionQuery(typed, appQueue.jobs), before, limit: PAGE_SIZE, budgetMs };
  const page = await findMentions(request, appQueue.jobs, sought);
  // The matching field takes the place of the payload's start.
  const listed = await loadListDetails({ ...request, showPayloads: false }, page.jobs);
  const rows = listed.map((job, index) => ({ ...job, mention: page.jobs[index]?.mention }));
  const reach = page.reached
    ? html`jobs enqueued ${relativeTime(page.reached.createdAt, now)}`
    : "the oldest job";
  const title = `Search for ${typed}`;
  return {
    status: 200,
    title,
    content: html`<h1 id="title" data-live="0">${title}</h1>
<p><a href="${lookupUrl(request, typed)}">Back to the exact matches</a></p>
<section id="mentions">${heading(request, typed)}
${rows.length > 0 ? jobsTable(request, {}, rows, false) : html`<p>None found${start !== "newest" && " among these older jobs"}.</p>`}
<p class="none reach"><span role="status">Searched back to ${reach}.</span>
${page.reached && nextLink(request, typed, String(page.reached.id), "Search further")}</p></section>`,
  };
}
