/** Suggests the filters that a search which found nothing may have meant. It never applies them. */

import { isQueueError } from "../../errors.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import { JOB_STATES } from "../../row/types.js";
import type { AdminScope } from "../scope.js";
import { splitWords } from "./copied-text.js";
import { checkFilters } from "./filters.js";
import { ERROR_ID, joinTerms, listTerms, printSearch, type Search, type Term } from "./grammar.js";
import { LIST_LIKELY_TAGS } from "./sql.js";

/** The job names and queues of the app's definitions. */
export type Defined = Readonly<Record<"names" | "queues", readonly string[]>>;

export const listKnownTerms = ({ names, queues }: Defined): readonly Term[] => [
  ...JOB_STATES.map((state): Term => ["status", state]),
  ["retrying", "true"],
  ...names.map((name): Term => ["name", name]),
  ...queues.map((queue): Term => ["queue", queue]),
];

const toWord = ([field, value]: Term): string =>
  field === "retrying" ? field : value.replace(/^tenant=/, "");

/**
 * Respells a mistyped name, queue or tag, and turns a word that is a state, a name, a queue, a
 * tenant or the id of an error group into that filter. Empty if neither applies.
 */
export async function suggestSearch(
  { db, tables }: AdminScope,
  defined: Defined,
  search: Search,
): Promise<readonly Search[]> {
  const name = search.filters.tag?.split("=")[0] ?? "tenant";
  const tags = await toExecutor("search", db).run(LIST_LIKELY_TAGS(tables, { name }));
  const known = [...listKnownTerms(defined), ...tags.map(({ tag }): Term => ["tag", String(tag)])];
  const terms = listTerms(search.filters).map(([field, value]): Term => {
    const values = known.flatMap(([each, text]) => (each === field ? text : []));
    return [field, (field !== "retrying" && findNearWord(values, value)) || value];
  });
  const meant = promoteWords(known, terms, search.text);
  return printSearch(meant) === printSearch(search) || !isValid(meant) ? [] : [meant];
}

function promoteWords(known: readonly Term[], given: readonly Term[], text: string): Search {
  const terms = [...given];
  const words: string[] = [];
  for (const word of splitWords(text)) {
    const term = findTerm(known, word);
    if (term === undefined || terms.some(([field]) => field === term[0])) {
      words.push(word);
      continue;
    }
    terms.push(term);
    // As in `status: failed`.
    if (words.at(-1)?.endsWith(":")) words.pop();
  }
  return { filters: joinTerms(terms), text: terms.length > given.length ? words.join(" ") : text };
}

function findTerm(known: readonly Term[], word: string): Term | undefined {
  // A number is an id or an order, even if it is also a tenant.
  if (!/\p{L}/u.test(word) || word.endsWith(":")) return undefined;
  if (new RegExp(`^${ERROR_ID}$`).test(word)) return ["error", word];
  return known.find((each) => fold(toWord(each)) === fold(word));
}

function isValid({ filters }: Search): boolean {
  try {
    return Boolean(checkFilters(filters, {}));
  } catch (error) {
    if (isQueueError(error, "INVALID_OPTION")) return false;
    throw error;
  }
}

const fold = (text: string): string =>
  text
    .normalize("NFKD")
    .replaceAll(/[^\p{L}\p{N}]/gu, "")
    .toLowerCase();

/** Finds the word that differs only in case, accents and punctuation, or else in one letter. */
function findNearWord(known: readonly string[], typed: string): string | undefined {
  const word = fold(typed);
  return (
    known.find((each) => each === typed) ??
    known.find((each) => word !== "" && fold(each) === word) ??
    known.find((each) => word.length > 2 && isMistyped(fold(each), word))
  );
}

/** One letter is added, missing, replaced or swapped. Another digit would mean another thing. */
function isMistyped(word: string, typed: string): boolean {
  const at = word.split("").findIndex((letter, index) => letter !== typed[index]);
  const [a = "", b = ""] = [word, typed].map((each) => each.slice(at < 0 ? word.length : at));
  const isSlip =
    [b, b.slice(1)].includes(a.slice(1)) || [b.slice(1), `${b[1]}${b[0]}${b.slice(2)}`].includes(a);
  return isSlip && a.replaceAll(/\D/g, "") === b.replaceAll(/\D/g, "");
}
