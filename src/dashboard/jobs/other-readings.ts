/** Offers other readings of a search that missed. They are only links, since any text may be a key. */
import { splitPayloadConditions } from "../../admin/payload-filters.js";
import { STATUS_BY_PHASE } from "../../admin/state-filters.js";
import type { PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { FIELDS, readFilters, STATE_WORDS, splitWords, unquote } from "./search-text.js";

const SPACED_TIME =
  /(?<=(?:since|until)[:=])\d\S*(?:\s+(?:[+-]?\d[\d:.+Z-]*|[smhd]|ago|UTC|GMT)(?![^\s,]))+/gi;

const stripQuotes = (text: string): string => text.replace(/^["'`“‘„](.+)["'`”’“]$/, "$1");

/** Removes the label, quotes and thousands separators with which an id or a key was copied. */
function respellKey(text: string): string {
  const key = stripQuotes(text.replace(/^(?:id|job|key)[\s:=]+/i, ""));
  return /^#?\d{1,3}(?:[\s,._'’]\d{3})+$/.test(key) ? key.replaceAll(/\D/g, "") : key;
}

function respellFilter(word: string, { names, queues }: PageRequest["defined"]): string {
  const findIn = (known: readonly string[], text: string): string | undefined =>
    known.find((each) => each === text) ??
    known.find((each) => each.toLowerCase() === stripQuotes(text).toLowerCase());
  const bare = word.replace(/^(?:status|state|is)[:=]/i, "").replace(/^canceled$/i, "cancelled");
  const known = findIn([...names, ...queues, ...STATE_WORDS], bare);
  if (known !== undefined) return known;
  const phase = findIn([...STATUS_BY_PHASE.keys()], bare);
  if (phase !== undefined) return `phase:${phase}`;
  const [, prefix = "", value = ""] = /^(\w+)[:=](.+)$/.exec(word) ?? [];
  const field = findIn(FIELDS, prefix);
  const name = /\s/.test(value) ? value : findIn(field === "queue" ? queues : names, value);
  return field === undefined ? word : `${field}:${name ?? value}`;
}

/** The list's query, without the tag and the payload conditions that `words` added to it. */
function removeWords(query: URLSearchParams, words: readonly string[]): URLSearchParams {
  const rest = new URLSearchParams(query);
  for (const name of ["tenant", "typed", "before", "after", "told", "count"]) rest.delete(name);
  for (const word of words) rest.delete("tag", unquote(word));
  const conditions = splitPayloadConditions(rest.get("where") ?? "");
  rest.set("where", conditions.filter((each) => !words.includes(each)).join(" "));
  return rest;
}

/** A reading as filters keeps the list's other filters, and is offered only if it is valid and new. */
export async function otherReadings(request: PageRequest, text: string): Promise<Markup | false> {
  const words = splitWords(text);
  const filters = splitWords(text.replaceAll(/ ?([:=]) /g, "$1").replaceAll(SPACED_TIME, '"$&"'))
    .map((word) => respellFilter(word, request.defined))
    .join(" ");
  const read = async (q: string): Promise<string | undefined> => {
    const query = removeWords(request.query, words);
    query.set("q", q);
    return (await readFilters({ ...request, query })).url;
  };
  const url = filters === words.join(" ") ? undefined : await read(filters);
  const isNew =
    url !== undefined && url.split("&typed=")[0] !== (await read(text))?.split("&typed=")[0];
  const key = respellKey(text);
  const keyUrl = `${request.paths.to({ page: "search" })}?q=${encodeURIComponent(key)}`;
  const links = [
    isNew && html`<a href="${url}">${filters}</a>`,
    key !== text && key !== (url && filters) && html`<a href="${keyUrl}">${key}</a>`,
  ];
  const [first, second] = links.filter(Boolean);
  return (
    first !== undefined &&
    html`<p class="notice">Did you mean ${first}${second && [" or ", second]}?</p>`
  );
}
