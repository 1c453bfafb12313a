/** The results of the search fields, in the page header and above a list. */
import { type SearchResult, searchJobs } from "../../operator/search/search-jobs.js";
import { COUNTED_JOBS, getQueryParam, type Page, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { parsePeriod } from "../ui/typed-time.js";
import { hiddenInput, messagePage } from "../ui/widgets.js";
import { isJobList, typedFilterForm } from "./filter-form.js";
import { jobsTable, loadListDetails } from "./job-table.js";
import { mentionsSection } from "./mentions-section.js";
import { suggestReadings } from "./other-readings.js";
import { prunedTable } from "./removed-jobs.js";
import { findListUrl, parseLink, readFilters } from "./search-text.js";

const SEARCH_HINT =
  'Enter a job id, a whole key such as INV-7 or ["INV",7], a tenant, a tag as name=value, or filters such as name:invoice since:2h.';

/** Returns a list's URL if the text is a filter. A list tries that first, and the header last. */
export async function searchPage(request: PageRequest): Promise<Page | string> {
  const { query, appQueue } = request;
  const text = query.get("q") ?? "";
  const isList = isJobList(request);
  if (text.trim() === "") return blankSearch(request);
  const inList = isList ? await readFilters(request) : {};
  if (inList.url !== undefined) return inList.url;
  const found = await searchJobs(request, appQueue.jobs, {
    text,
    tenant: getQueryParam(query, "tenant"),
    linkedId: parseLink(request, text)?.id,
    period: parsePeriod(query, text),
  });
  const isMiss = !found.isExact && !query.has("tenant");
  const { url, error } = isMiss && !isList ? await readFilters(request) : inList;
  return url ?? resultsPage(request, found, text, error);
}

const blankSearch = async (request: PageRequest): Promise<Page | string> =>
  (isJobList(request) && (await findListUrl(request))) || messagePage(200, "Search", SEARCH_HINT);

function missAdvice({ paths, showPayloads }: PageRequest, text: string): Markup {
  const value = /^[\w@.+-]+$/.test(text) ? text : "value";
  const payloads = html`To filter a list by payload, name the field: <code><var>field</var>=${value}</code>.`;
  return html`<h2>Other ways to search</h2>
<p>${showPayloads ? payloads : "Payloads are hidden."}</p>
<p>To find an older error, see the error groups of
<a href="${paths.jobsUrl({ status: "failed", count: "all" })}">failed jobs</a> or
<a href="${paths.jobsUrl({ ...COUNTED_JOBS.retrying, count: "all" })}">retrying jobs</a>.</p>
<p class="none">${SEARCH_HINT} Case matters in keys and filters.</p>`;
}

function describeLookup({ showPayloads }: PageRequest, { isExact, jobs }: SearchResult): Markup {
  const verdict = showPayloads || jobs.length > 0 ? "No exact match." : "No jobs found.";
  return html`<p class="none">${!isExact && html`<b>${verdict}</b> `}Looked up as an id, a key, a tenant and a tag, in all states.
${!isExact && "Errors, times, names and workers were compared only in the newest jobs, the latest failures and the nearest retries."}
${!showPayloads && "Payloads were not searched."}</p>`;
}

async function resultsPage(
  request: PageRequest,
  found: SearchResult,
  text: string,
  filterError?: string,
): Promise<Page> {
  const { jobs, pruned, hasMore, tag } = found;
  const listed = await loadListDetails(request, jobs);
  const isMiss = !found.isExact;
  const title = `Search for ${text.trim()}`;
  return {
    status: 200,
    title,
    content: html`<h1 id="title">${title}</h1>
${isJobList(request) && typedFilterForm(request, filterError !== undefined)}
${describeLookup(request, found)}
${filterError && html`<p class="remark">It cannot be used as a filter: ${filterError}</p>`}
${isMiss && (await suggestReadings(request, text.trim()))}
${jobs.length > 0 && jobsTable(request, {}, listed, false)}
${hasMore && html`<p class="none">More jobs match than are shown.</p>`}
${tag && html`<nav class="pager" aria-label="Pagination"><a href="${request.paths.jobsUrl({ tag })}">All jobs with this tag</a></nav>`}
${pruned.length > 0 && prunedTable(request, pruned)}
${!found.hasSearchedPruned && html`<p class="none">Pruned jobs were not searched, because this database role may not read the processed keys.</p>`}
${mentionsSection(request, text.trim(), isMiss)}${isMiss && missAdvice(request, text.trim())}
${tenantForm(request, found, text, getQueryParam(request.query, "tenant"))}`,
  };
}

/** Only so many tenants can be tried for a key, so the user can name the one that matters. */
const tenantForm = (
  { paths }: PageRequest,
  { hasTenants, tag }: SearchResult,
  text: string,
  tenant: string | undefined,
): Markup | false =>
  (tenant !== undefined || (hasTenants && tag !== text.trim())) &&
  html`<h2>Keys of one tenant</h2>
<p class="none">Without a tenant, the search may miss the keys of older jobs.</p>
<form class="filter" action="${paths.to({ page: "search" })}">${hiddenInput("q", text)}
<label>Tenant <input name="tenant" value="${tenant}" autocomplete="off"></label><button>Search</button></form>`;
