/** Turns the text of a search field into the filters of a list. */
import { parseRecentFilter } from "../../admin/jobs/job-pages.js";
import { findStatus, getImpliedStatus } from "../../admin/jobs/state-filters.js";
import { parseTagSelector } from "../../admin/jobs/tag-lookup.js";
import { isQueueError, usageError } from "../../errors.js";
import { unwrap } from "../../operator/search/copied-text.js";
import { escapePattern } from "../../operator/search/mention-matcher.js";
import { isTagInUse } from "../../operator/search/search-jobs.js";
import { userFacingMessage } from "../../operator/text/format.js";
import { JOB_STATES } from "../../row/types.js";
import {
  FILTER_NAMES,
  getQueryParam,
  type JobsQuery,
  type PageRequest,
  parseJobsQuery,
  parseStatus,
  toJobSelection,
} from "../request.js";
import { pinTimes } from "../ui/typed-time.js";

/** Each term may cost a statement. */
const MAX_TERMS = 12;
const TERMS = /(?:"(?:[^"\\]|\\.)*"|\S)+/g;
/** Skips double quotes, and captures what other quotes enclose. An apostrophe is not a quote. */
const OTHER_QUOTES = /"(?:[^"\\]|\\.)*"|(?<=^|[\s:=])['`“‘„«](.+?)['`”’“»](?=$|[\s,])/g;
/** Looks like a tag or a payload's field with its value, unlike a URL or a line of JSON. */
export const PAIR = /^(?:[^\s"=/?:{[<]|"[^"]*")+=[^=]/;
export const STATE_WORDS: readonly string[] = [...JOB_STATES, "retrying"];
/** The filters that a search names with a prefix. A payload's has its own, and an error's is a hash. */
export const FIELDS: readonly (keyof JobsQuery)[] = [
  "status",
  ...FILTER_NAMES.filter((name) => name !== "where" && name !== "error"),
];

type Term = readonly [field: keyof JobsQuery, value: string];

export interface Vocabulary extends Pick<PageRequest, "defined" | "showPayloads"> {
  /** Whether any job has this tag, written as name=value. */
  readonly hasTag: (tag: string) => Promise<boolean>;
}

export const quote = (text: string): string => `"${text.replaceAll(/["\\]/g, "\\$&")}"`;

export function splitWords(text: string): readonly string[] {
  const quoted = text.replaceAll(OTHER_QUOTES, (all, inner) => (inner ? quote(inner) : all));
  return (quoted.match(TERMS) ?? []).map((word) => word.replace(/,$/, ""));
}

export const unquote = (text: string): string =>
  text.replaceAll(/"((?:[^"\\]|\\.)*)"/g, (_, inner: string) => inner.replaceAll(/\\(.)/g, "$1"));

/** Returns the filter that each word means. Undefined if any means none, as in an id or a key. */
export async function parseSearchText(
  text: string,
  vocabulary: Vocabulary,
): Promise<readonly Term[] | undefined> {
  const words = splitWords(text);
  if (words.length > MAX_TERMS) return undefined;
  const terms: Term[] = [];
  for (const word of words) {
    const term = parseNamedTerm(word) ?? (await inferTerm(word, vocabulary));
    if (term === undefined) return undefined;
    terms.push(term);
  }
  return terms;
}

function parseNamedTerm(word: string): Term | undefined {
  if (/^payload[.:].+=/s.test(word)) return ["where", word.slice("payload.".length)];
  if (word === "retrying") return ["retrying", "true"];
  const [, prefix = "", quoted = ""] = /^(\w+):([^"].*|".+")$/s.exec(word) ?? [];
  const name = prefix.toLowerCase().replace(/^state$/, "status");
  if (name === "tenant") return ["tag", `tenant=${unquote(quoted)}`];
  // Apps have states of their own, so `status:paid` is a key.
  if (name === "status" && !findStatus(unquote(quoted))) return undefined;
  const field = FIELDS.find((each) => each.toLowerCase() === name);
  return field && [field, unquote(quoted)];
}

async function inferTerm(
  word: string,
  { defined, showPayloads, hasTag }: Vocabulary,
): Promise<Term | undefined> {
  const value = unquote(word);
  if (PAIR.test(word)) {
    const isTag = !showPayloads || word.startsWith("tenant=") || (await hasTag(value));
    return isTag ? ["tag", value] : ["where", word];
  }
  if (defined.names.includes(value)) return ["name", value];
  if (defined.queues.includes(value)) return ["queue", value];
  if (JOB_STATES.some((state) => state === value)) return ["status", value];
  const tag = value.replace(/^(?!.*=)/s, "tenant=");
  // A number is a job's id, even if it is also a tenant's.
  const isInUse = !/^\d+$/.test(word) && (await hasTag(tag));
  return isInUse ? ["tag", tag] : completeName(value, defined.names);
}

/** Reads "webhook" as "deliver-webhook", if no other job name has that word. */
function completeName(word: string, names: readonly string[]): Term | undefined {
  const [name, ...others] = names.filter((each) =>
    each.match(/[A-Z]?[a-z]{3,}/g)?.some((part) => part.toLowerCase() === word),
  );
  return name === undefined || others.length > 0 ? undefined : ["name", name];
}

interface Link {
  readonly page: "jobs" | "recent" | "search";
  readonly id: string | undefined;
  readonly query: URLSearchParams;
}

/**
 * Reads a pasted link to a job, a list or a search. Its host is ignored: behind a proxy we do not
 * know ours, and so no text can lead off the dashboard.
 */
export function parseLink({ paths: { basePath } }: PageRequest, text: string): Link | undefined {
  const [, path = "", search] =
    /^(?:https?:\/\/[^/]+|[\w-]+(?:[.:][\w-]+)+|localhost)?(\/[^\s?#]*)(\?[^#]*)?/.exec(
      unwrap(text),
    ) ?? [];
  const [, subpath = ""] = path.split(new RegExp(`${escapePattern(basePath)}(.*)`));
  const [, page, id] = /(?:^|\/)(jobs|recent|search)(?:\/(\d+))?\/?$/.exec(subpath) ?? [];
  const query = new URLSearchParams(search);
  const isOurs =
    query.size === 0 || [...FILTER_NAMES, "status", "q"].some((name) => query.has(name));
  query.delete("told");
  query.set("typed", text);
  return page && (id || isOurs) ? { page: page as Link["page"], id, query } : undefined;
}

/**
 * Returns the URL of the list with the filters in `q` added. Undefined if `q` is not a filter.
 *
 * @throws {QueueError} `INVALID_OPTION` if a list cannot apply all the filters.
 */
export async function findListUrl(request: PageRequest): Promise<string | undefined> {
  const text = request.query.get("q")?.trim() ?? "";
  const link = parseLink(request, text);
  if (link !== undefined) return link.id ? undefined : request.paths.to(link, link.query);
  const terms = await parseSearchText(text, {
    ...request,
    hasTag: (tag) => isTagInUse(request, tag),
  });
  if (terms === undefined) return undefined;
  const query = new URLSearchParams(
    [...request.query].filter(([name, value]) => name !== "q" && value !== ""),
  );
  changeState(query, new Map(terms));
  addTerms(query, terms);
  if (text !== "") query.set("typed", text);
  return request.paths.to({ page: query.has("status") ? "jobs" : "recent" }, query);
}

/** Like {@link findListUrl}, but returns the reason instead if the list would refuse its filters. */
export async function readFilters(request: PageRequest): Promise<{ url?: string; error?: string }> {
  try {
    const url = await findListUrl(request);
    if (url === undefined) return {};
    const query = new URLSearchParams(url.slice(url.indexOf("?")));
    if (!request.showPayloads && query.has("where")) return { error: "Payloads are hidden." };
    pinTimes(query, request.now);
    const filter = toJobSelection(parseJobsQuery(query));
    if ("tags" in filter) parseTagSelector("findJobs()", filter, request.appQueue);
    else parseRecentFilter({ ...filter, ...(!query.has("status") && { status: undefined }) }, {});
    return { url };
  } catch (error) {
    if (!isQueueError(error, "INVALID_OPTION")) throw error;
    return { error: userFacingMessage(error) };
  }
}

/** Moves a list to the state that was typed or implied, without the old state's own filters. */
function changeState(query: URLSearchParams, typed: ReadonlyMap<string, string>): void {
  const implied = getImpliedStatus(typed.get("retrying") === "true", typed.get("phase"));
  const status = typed.get("status") ?? implied;
  if (status === undefined) return;
  if (status !== parseStatus(query))
    for (const field of ["error", "phase", "retrying"]) query.delete(field);
  query.set("status", status);
}

/** Payload conditions add up. Another filter replaces its old value, but never a different tag. */
function addTerms(query: URLSearchParams, terms: readonly Term[]): void {
  for (const [index, [field, value]] of terms.entries()) {
    const old = getQueryParam(query, field);
    if (field === "where") {
      query.set(field, `${old ?? ""} ${value}`.trim());
      continue;
    }
    const isRepeated = terms.findIndex(([other]) => other === field) < index;
    const isOtherTag = field === "tag" && (old ?? value).split("=")[0] !== value.split("=")[0];
    if (isRepeated || isOtherTag)
      throw usageError(`A list can filter by only one ${field}. Remove ${old} or ${value}.`);
    query.set(field, value);
    if (value !== value.trim()) query.set("exact", "1");
  }
}

/** The search for an id or a key. With `tenant`, even an empty one, it tries no filters. */
export const lookupUrl = ({ paths }: PageRequest, q: string): string =>
  paths.to({ page: "search" }, { q, tenant: "" });
