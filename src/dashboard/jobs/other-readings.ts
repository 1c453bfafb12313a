/** Offers other readings of a search that missed. They are only links, since any text may be a key. */
import { splitPayloadConditions } from "../../admin/jobs/payload-filters.js";
import { STATUS_BY_PHASE } from "../../admin/jobs/state-filters.js";
import { findNearWord } from "../../operator/search/copied-text.js";
import { findNearTag } from "../../operator/search/search-jobs.js";
import { type JobsQuery, type PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { parsePeriod } from "../ui/typed-time.js";
import { joinWithOr } from "../ui/widgets.js";
import { mentionsSection } from "./mentions-section.js";
import {
  FIELDS,
  PAIR,
  quote,
  readFilters,
  STATE_WORDS,
  splitWords,
  unquote,
} from "./search-text.js";

type Defined = PageRequest["defined"];

const SPACED_TIME =
  /(?<=(?:since|until)[:=])\d\S*(?:\s+(?:[+-]?\d[\d:.+Z-]*|[smhd]|ago|UTC|GMT)(?![^\s,]))+/gi;

/** Removes the label and the thousands separators with which an id or a key was copied. */
function respellKey(text: string): string {
  const key = text.replace(/^(?:id|job|key)[\s:=]+/i, "");
  return /^#?\d{1,3}(?:[\s,._'’]\d{3})+$/.test(key) ? key.replaceAll(/\D/g, "") : key;
}

const spell = (value: string): string => (/^[^\s"]+$/.test(value) ? value : quote(value));

/** Undefined if the word is like no name, queue, state or filter. It may still be like a tag. */
function respellFilter(word: string, defined: Defined): string | undefined {
  const [, prefix = "", value = ""] = /^(\w+)[:=](.+)$/.exec(unquote(word)) ?? [];
  const field = findNearWord(FIELDS, prefix);
  const choices: Record<string, readonly string[]> = { name: defined.names, queue: defined.queues };
  return field === undefined || field === "status" || field === "tag"
    ? respellBareWord(word, defined)
    : `${field}:${spell(findNearWord(choices[field] ?? [], value) ?? value)}`;
}

function respellBareWord(word: string, { names, queues }: Defined): string | undefined {
  const bare = unquote(word.replace(/^(?:status|state|is)[:=]/i, ""));
  const words = [...names, ...queues, ...STATE_WORDS];
  const known = findNearWord(PAIR.test(bare) ? [] : [...words, ...STATUS_BY_PHASE.keys()], bare);
  return known && (words.includes(known) ? spell(known) : `phase:${known}`);
}

/** A bare word is tried as a tenant, unless it looks like an id or an address. */
async function respellTag(request: PageRequest, word: string): Promise<string> {
  const text = unquote(word)
    .replace(/^tag[:=]/i, "")
    .replace(/^tenant:/i, "tenant=");
  const isPair = text.includes("=");
  if (!isPair && /^#?\d+$|[@/:]/.test(text)) return word;
  const tag = await findNearTag(request, isPair ? text : `tenant=${text}`);
  if (tag === undefined) return word;
  return tag.startsWith("tenant=")
    ? `tenant:${spell(tag.slice("tenant=".length))}`
    : `tag:${spell(tag)}`;
}

/** A list takes one tag, so only one word is tried as a tag, and only if it could be the filter. */
async function respellFilters(request: PageRequest, text: string): Promise<string> {
  const words = splitWords(text.replaceAll(/ ?([:=]) /g, "$1").replaceAll(SPACED_TIME, '"$&"'));
  const filters = words.map((word) => respellFilter(word, request.defined));
  const unknown = words.filter((_, index) => filters[index] === undefined);
  const [word, another] =
    unknown.length > 1
      ? unknown.filter((each) => !PAIR.test(each) || /^tenant=/i.test(each))
      : unknown;
  if (word !== undefined && another === undefined)
    filters[words.indexOf(word)] = await respellTag(request, word);
  return words.map((each, index) => filters[index] ?? each).join(" ");
}

/** The list's query, without the tag and the payload conditions that `words` added to it. */
function removeWords(query: URLSearchParams, words: readonly string[]): URLSearchParams {
  const rest = new URLSearchParams(query);
  for (const name of ["tenant", "typed", "before", "after", "told", "count"]) rest.delete(name);
  for (const word of words) rest.delete("tag", unquote(word).replace(/^tag:/i, ""));
  const conditions = splitPayloadConditions(rest.get("where") ?? "");
  rest.set("where", conditions.filter((each) => !words.includes(each)).join(" "));
  return rest;
}

/** A reading as filters keeps the list's other filters, and is offered only if it is valid and new. */
async function findFiltersUrl(
  request: PageRequest,
  text: string,
  filters: string,
): Promise<string | undefined> {
  const words = splitWords(text);
  if (filters === words.join(" ")) return undefined;
  const read = async (q: string): Promise<string | undefined> => {
    const query = removeWords(request.query, words);
    query.set("q", q);
    return (await readFilters({ ...request, query })).url;
  };
  const url = await read(filters);
  return url && url.split("&typed=")[0] !== (await read(text))?.split("&typed=")[0]
    ? url
    : undefined;
}

export async function suggestReadings(request: PageRequest, text: string): Promise<Markup | false> {
  const { paths } = request;
  const offers = new Map<string, string>();
  const filters = await respellFilters(request, text);
  const url = await findFiltersUrl(request, text, filters);
  if (url !== undefined) offers.set(filters, url);
  const key = respellKey(text);
  if (key !== text && !offers.has(key)) offers.set(key, paths.to({ page: "search" }, { q: key }));
  const [since, until] = parsePeriod(request.query, text) ?? [];
  if (since !== undefined) {
    offers.set(
      "all jobs enqueued then",
      paths.listUrl({ enqueuedSince: since, enqueuedUntil: until }),
    );
    offers.set("all jobs due, started or finished then", paths.listUrl({ since, until }));
  }
  const links = [...offers].map(([label, href]) => html`<a href="${href}">${label}</a>`);
  return links.length > 0 && html`<p class="notice">Did you mean ${joinWithOr(links)}?</p>`;
}

/** What an empty list adds. A word with "=" was only guessed to be a filter, so it may be any text. */
export async function otherReadings(
  request: PageRequest,
  list: JobsQuery,
): Promise<Markup | false> {
  const typed = request.query.get("typed") ?? "";
  const filled = (["name", "queue", "tag"] as const).flatMap((field) =>
    list[field] === undefined ? [] : `${field}:${spell(list[field])}`,
  );
  const text = typed || filled.join(" ");
  if (!text) return false;
  if (request.isRefresh) return html`<div id="readings" data-keep></div>`;
  const isGuess = list.tag !== typed && PAIR.test(typed) && !typed.startsWith("payload.");
  return html`<div id="readings">${await suggestReadings(request, text)}${isGuess && mentionsSection(request, typed, true)}</div>`;
}
