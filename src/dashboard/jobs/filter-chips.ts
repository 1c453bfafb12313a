/** Shows the filters of a list or a search as they would be typed, and what else they may mean. */
import { parseTimeFilters } from "../../operator/input/time-filters.js";
import {
  joinTerms,
  listTerms,
  printSearch,
  printTerm,
  quote,
  type Search,
} from "../../operator/search/grammar.js";
import type { PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { joinWithOr, timeElement } from "../ui/widgets.js";
import { searchUrl } from "./read-search.js";

/** These select a part of one state, and go when it does. */
const PARTS_OF_STATE = new Set(["error", "phase", "retrying"]);

/** Renders each filter as a link to the same search without it. */
export function filterChips(request: PageRequest, { filters, text }: Search): Markup | false {
  const terms = listTerms(filters);
  const chips = terms.map((term) => {
    const [field, value] = term;
    const rest = terms.filter(([other], index) => {
      // Of the queued jobs, only retrying ones can be filtered by error.
      const isPart =
        field === "status" ? PARTS_OF_STATE.has(other) : field === "retrying" && other === "error";
      return terms[index] !== term && !isPart;
    });
    const [at] = Object.values(parseTimeFilters({ [field]: value }));
    const typed = printTerm(term);
    return html`<a class="chip" href="${searchUrl(request, { filters: joinTerms(rest), text })}" title="Remove this filter">\
<bdi>${at ? timeElement(at, typed) : typed}</bdi></a> `;
  });
  return (
    chips.length > 0 &&
    html`<nav class="chips" aria-label="Remove a filter">${chips}${chips.length > 1 && html`<a href="${searchUrl(request, { filters: {}, text })}">Clear all</a>`}</nav>`
  );
}

export function didYouMean(request: PageRequest, searches: readonly Search[]): Markup | false {
  const links = searches.map(
    (search) => html`<a href="${searchUrl(request, search)}">${printSearch(search)}</a>`,
  );
  return links.length > 0 && html`<p class="notice">Did you mean ${joinWithOr(links)}?</p>`;
}

/** A key or an error may merely look like a filter. */
export const asTextLink = (request: PageRequest, typed: string): Markup =>
  html`<a href="${searchUrl(request, { filters: {}, text: quote(typed.trim()) })}">Search for it as text</a>`;
