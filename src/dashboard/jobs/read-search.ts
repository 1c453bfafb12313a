/** Reads the search of a request, and builds the link to a search. */
import { usageError } from "../../errors.js";
import { FILTER_NAMES } from "../../operator/search/filters.js";
import { parseSearch, printSearch, type Search } from "../../operator/search/grammar.js";
import { escapePattern } from "../../operator/search/mention-matcher.js";
import { type PageRequest, parseGivenStatus, parseJobsQuery } from "../request.js";
import { clockOf, pinTimes } from "../ui/typed-time.js";

/** @throws {QueueError} `INVALID_OPTION` if the search is invalid, or filters by hidden payloads. */
export function readSearch({ query, now, showPayloads }: PageRequest): Search {
  const { filters, text } = parseSearch(query.get("q") ?? "");
  // Which jobs match would reveal their payloads, one guess at a time.
  if (!showPayloads && filters.where !== undefined)
    throw usageError("Payloads are hidden, so a search cannot filter by them.");
  return { filters: { ...filters, ...pinTimes(filters, now, clockOf(query)) }, text };
}

/** Filters alone are a list, whose jobs can be changed together. */
export const searchUrl = ({ paths }: PageRequest, search: Search): string =>
  search.text.trim() === ""
    ? paths.listUrl(search.filters)
    : paths.to({ page: "search" }, { q: printSearch(search) });

/** A `q` in a list's URL adds to the list's filters. */
export function searchListUrl({ paths, query }: PageRequest): string {
  const filters = { ...parseJobsQuery(query), status: parseGivenStatus(query) };
  const q = printSearch({ filters, text: query.get("q") ?? "" });
  return paths.to({ page: "search" }, { ...Object.fromEntries(query), q });
}

interface Link {
  readonly page: "jobs" | "recent" | "search";
  readonly id: string | undefined;
  readonly query: URLSearchParams;
}

/**
 * Finds a link to a job, a list or a search, without the punctuation of the sentence around it. Its
 * host is ignored: behind a proxy we do not know ours, and so no text can lead off the dashboard.
 */
export function findLink({ paths: { basePath } }: PageRequest, text: string): Link | undefined {
  const base = escapePattern(basePath.replace(/\/$/, ""));
  const link = new RegExp(
    String.raw`${base}(?:/-)?/(jobs|recent|search)(?:/(\d+))?/?(\?[^\s#|<>"]*?)?(?:[#|]|[.,;:!)\]>"'’”]*(?!\S))`,
  );
  const [, page, id, search] = link.exec(text) ?? [];
  const query = new URLSearchParams(search?.replaceAll("&amp;", "&"));
  const isOurs =
    query.size === 0 || [...FILTER_NAMES, "status", "q"].some((name) => query.has(name));
  query.delete("told");
  return page && (id || isOurs) ? { page: page as Link["page"], id, query } : undefined;
}
