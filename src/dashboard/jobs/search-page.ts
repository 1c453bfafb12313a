/** The results of the search fields, in the page header and above a list. */
import { checkFilters } from "../../operator/search/filters.js";
import { listTerms, printSearch, type Search } from "../../operator/search/grammar.js";
import { findMatchingErrors } from "../../operator/search/matching-errors.js";
import { type SearchResult, searchJobs } from "../../operator/search/search-jobs.js";
import { suggestSearch } from "../../operator/search/suggest.js";
import type { Page, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { parsePeriod, pinTimes } from "../ui/typed-time.js";
import { didYouMean, filterChips } from "./filter-chips.js";
import { searchForm } from "./filter-form.js";
import { jobsTable, loadListDetails } from "./job-table.js";
import { mentionsSection } from "./mentions-section.js";
import { findLink, readSearch, searchUrl } from "./read-search.js";
import { prunedTable } from "./removed-jobs.js";

/** Returns a URL for a link to a list, and for filters without a text. */
export async function searchPage(request: PageRequest): Promise<Page | string> {
  const { query, paths, appQueue } = request;
  const link = findLink(request, query.get("q") ?? "");
  const search = readSearch(request);
  if (link !== undefined && link.id === undefined) {
    // The words around a link are a sentence, but the filters beside it apply.
    const q = printSearch({ filters: search.filters, text: link.query.get("q") ?? "" });
    return paths.to(link, { ...Object.fromEntries(link.query), ...(q && { q }) });
  }
  checkFilters(search.filters, appQueue.jobs);
  if (search.text.trim() === "") return searchUrl(request, search);
  const found = await searchJobs(request, appQueue.jobs, { ...search, linkedId: link?.id });
  return resultsPage(request, search, found);
}

async function resultsPage(
  request: PageRequest,
  search: Search,
  found: SearchResult,
): Promise<Page> {
  const { jobs, pruned, hasMore, tag } = found;
  const isMiss = jobs.length + pruned.length === 0;
  const errors = isMiss && (await errorsSection(request, search));
  const title = `Search for ${search.text.trim()}`;
  return {
    status: 200,
    title,
    hasSearchField: true,
    content: html`<h1 id="title">${title}</h1>
${searchForm(request, printSearch(search))}${filterChips(request, search)}
${isMiss && !errors && didYouMean(request, await listReadings(request, search))}
${jobs.length > 0 && jobsTable(request, {}, await loadListDetails(request, jobs), false)}
${hasMore && html`<p class="none">More jobs match than are shown.</p>`}
${tag && html`<nav class="pager" aria-label="Pagination"><a href="${request.paths.listUrl({ ...search.filters, tag })}">All jobs with this tag</a></nav>`}
${pruned.length > 0 && prunedTable(request, pruned)}
${describeLookup(search, found, isMiss)}${errors}
${mentionsSection(request, search, isMiss)}`,
  };
}

/** A time that was copied from a page may be either of two. */
async function listReadings(request: PageRequest, search: Search): Promise<readonly Search[]> {
  const [since, until] = parsePeriod(request.query, search.text) ?? [];
  if (since === undefined) return suggestSearch(request, request.defined, search);
  const ranges = [
    { enqueuedSince: since, enqueuedUntil: until },
    { since, until },
  ].map((range) => pinTimes(range));
  return ranges.map((range) => ({ filters: { ...search.filters, ...range }, text: "" }));
}

const describeLookup = (
  { filters }: Search,
  { hasTenants, hasSearchedPruned }: SearchResult,
  isMiss: boolean,
): Markup =>
  html`<p class="none">${isMiss && `No job ${listTerms(filters).length > 0 ? "that passes these filters " : ""}has this as its id, idempotency key, tenant or tag.`}
${isMiss && hasTenants && html`If you have thousands of tenants, add the key's tenant, as in <code>tenant:acme</code>.`}
${!hasSearchedPruned && "Pruned jobs were not searched, because this database role may not read the processed keys."}</p>`;

async function errorsSection(request: PageRequest, search: Search): Promise<Markup | false> {
  const errors = await findMatchingErrors(request, search);
  const items = errors.map(
    ({ filters, lastError }) =>
      html`<li><a href="${request.paths.listUrl(filters)}">${filters.status === "failed" ? "Failed" : "Retrying"} jobs</a>: <bdi>${lastError}</bdi></li>`,
  );
  return (
    items.length > 0 &&
    html`<h2>Error groups with these words</h2><ul id="error-groups">${items}</ul>`
  );
}
