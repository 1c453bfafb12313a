/**
 * The grammar of a search: filters such as `queue:mails`, and text, in any order.
 *
 * Invariant: what a search means depends on nothing but its characters, and `parseSearch` reads
 * what `printSearch` writes as the same search.
 */
import { splitPayloadConditions } from "../../admin/jobs/payload-filters.js";
import { findStatus, getImpliedStatus } from "../../admin/jobs/state-filters.js";
import { escapeJsonLine } from "../../admin/json-text.js";
import { checkString } from "../../base/options.js";
import { usageError } from "../../errors.js";
import { JOB_STATES } from "../../row/types.js";
import { JSON_STRING, QUOTED, unquote } from "./copied-text.js";
import { FILTER_NAMES, type JobFilters } from "./filters.js";

export interface Search {
  readonly filters: JobFilters;
  /** What is left without the filters. */
  readonly text: string;
}

/** One filter, or one of the conditions on the payload. */
export type Term = readonly [field: keyof JobFilters, value: string];

const MAX_BYTES = 10_000;
const FIELDS: readonly (keyof JobFilters)[] = ["status", ...FILTER_NAMES];
/** With any other value, `error:503` is a word that must be in the job's error. */
export const ERROR_ID = String.raw`[\da-f]{10,16}`;
const NAMES = [
  "state",
  "tenant",
  String.raw`error(?=:${ERROR_ID},?(?!\S))`,
  ...FIELDS.filter((field) => field !== "where" && field !== "error"),
];

/** A time needs no quotes around its spaces. */
const TIME = String.raw`(?<=(?:since|until):)(?:(?:[\d-]+ )?[\d:.]+:[\d:.Z+-]+(?: (?:UTC|GMT|[ap]m|[+-]\d[\d:]*))?|\w+ ago)`;
const VALUE = String.raw`${TIME}|(?:(?<=tag:)[^\s"=]+=)?(?:${QUOTED})|[^\s"]+?`;
const CONDITION = String.raw`payload[.:]((?:${JSON_STRING}|\S)+)`;
/** Matches the text's words too, so that a filter inside their quotes stays text. */
const TOKENS = new RegExp(
  String.raw`(?:${CONDITION}|(${NAMES.join("|")}):(${VALUE}),?)(?:\s+|$)|(?:${QUOTED})(?!\S)|(?:${JSON_STRING}|\S)+`,
  "gi",
);

/** @throws {QueueError} `INVALID_OPTION` if a filter is empty or repeated, or names no state. */
export function parseSearch(typed: string): Search {
  checkString("The search", typed, MAX_BYTES, 0);
  const terms: Term[] = [];
  const text = typed.replaceAll(TOKENS, (token, condition?: string, name?: string, value = "") => {
    if (condition !== undefined) terms.push(["where", condition]);
    else if (name !== undefined) terms.push(readTerm(name.toLowerCase(), value));
    else return token;
    return "";
  });
  // A key may begin or end with a space.
  return { filters: joinTerms(terms), text: terms.length > 0 ? text.trim() : text };
}

function readTerm(name: string, typed: string): Term {
  const [, tagName = "", rest = typed] = /^([^"=]+=)(.+)/s.exec(name === "tag" ? typed : "") ?? [];
  const value = unquote(rest);
  if (value === "") throw usageError(`The filter ${name}: needs a value.`);
  if (name === "tenant") return ["tag", `tenant=${value}`];
  const field = FIELDS.find((each) => each.toLowerCase() === name) ?? "status";
  if (field !== "status") return [field, tagName + value];
  const status = findStatus(value);
  if (status !== undefined) return [field, status];
  throw usageError(`status must be one of ${JOB_STATES.join(", ")}, got "${value}".`);
}

/** Adds the state that the other filters imply. */
export function joinTerms(terms: readonly Term[]): JobFilters {
  const filters: { -readonly [Field in keyof JobFilters]?: string } = {};
  for (const [field, value] of terms) {
    const earlier = filters[field];
    if (field !== "where" && earlier !== undefined && earlier !== value)
      throw usageError(
        `A search takes only one ${field}. Remove ${printTerm([field, earlier])} or ${printTerm([field, value])}.`,
      );
    filters[field] = field === "where" && earlier !== undefined ? `${earlier} ${value}` : value;
  }
  const { retrying, phase, error } = filters;
  const status = filters.status ?? getImpliedStatus(retrying === "true", phase, error);
  return { ...filters, ...(status && { status }) } as JobFilters;
}

export const listTerms = (filters: JobFilters): readonly Term[] =>
  FIELDS.flatMap((field) => {
    const value = filters[field] ?? [];
    const values = field === "where" ? splitPayloadConditions(filters.where ?? "") : [value].flat();
    return values.map((each): Term => [field, each]);
  });

export const quote = (text: string): string => escapeJsonLine(JSON.stringify(text));
const spell = (value: string): string =>
  /^[\p{L}\p{N}_@./=+-]+$/u.test(value) ? value : quote(value);

export function printTerm([field, value]: Term): string {
  if (field === "where")
    return `payload:${value.replaceAll(new RegExp(JSON_STRING, "g"), escapeJsonLine)}`;
  if (field === "error") return `error:${value.padStart(10, "0")}`;
  const tenant = field === "tag" ? /^tenant=(.+)/s.exec(value)?.[1] : undefined;
  return tenant === undefined ? `${field}:${spell(value)}` : `tenant:${spell(tenant)}`;
}

export const printSearch = ({ filters, text }: Search): string =>
  [...listTerms(filters).map(printTerm), text].filter(Boolean).join(" ");
