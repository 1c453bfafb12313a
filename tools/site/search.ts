/**
 * Tunes the offline search for questions in plain English.
 *
 * VitePress sends these functions to the browser as source text. Each must therefore be
 * self-contained: it cannot use an import, a module-level constant or another function.
 */
import type { DefaultTheme } from "vitepress";

/** Splits a page into words. `maxAttempts` and `LEASE_LOST` are indexed whole and in parts. */
function tokenizePage(text: string): string[] {
  const words = text.replaceAll(/&#?\w+;/g, " ").match(/\w+/g) ?? [];
  return words.flatMap((word) => {
    const parts = word.split(/_|(?<=[a-z])(?=[A-Z])/);
    return parts.length > 1 ? [word, ...parts] : [word];
  });
}

/** Splits a query into words, and adds the manual's term for words that it does not use. */
function tokenizeQuery(query: string): string[] {
  const synonyms: readonly (readonly [RegExp, string])[] = [
    [/\b(dedup\w*|duplicates?|twice)\b/i, "deduplicate"],
    [/\b(dead.?letter|dlq|redrive)\b/i, "failed requeue"],
    [/\b(recurring|repeatable|periodic\w*|every (hour|day|night|week))\b/i, "cron schedule"],
    [/\b(permissions?|privileges?)\b/i, "grant role"],
    [/\b(gdpr|forgotten)\b/i, "erase"],
    [/\b(old|finished|completed) jobs\b/i, "retention"],
    [/\b(sigterm|shut down)\b/i, "shutdown"],
    [/\btoo many requests\b/i, "429"],
    [/\b(fifo|sequential\w*)\b/i, "ordering"],
    [/\b(max|maximum)\b/i, "limit"],
    [/\b(later|postpone)\b/i, "delay"],
    [/\b(publish|emit|send)\w* (an? )?events?\b/i, "message subscribe"],
    [/\bthrottl/i, "rate limit"],
    [/\bpick(ed|s)? up\b/i, "stuck running"],
    [/\bworkflows?\b/i, "durable"],
  ];
  const added = synonyms.filter(([pattern]) => pattern.test(query)).map(([, terms]) => terms);
  return [...new Set([query, ...added].join(" ").match(/\w+/g))];
}

/**
 * Drops stop words, and reduces other words to a stem, so that "cancelling" finds "cancel". Stems
 * are prefixes of their words where possible, because the dialog highlights them in the results.
 */
function processTerm(term: string): string | null {
  const stopWords =
    /^([a-z]|an|the|and|or|but|if|so|of|to|in|on|at|by|as|for|from|with|into|about|is|are|am|was|were|be|been|do|does|did|doesn|don|isn|has|have|can|could|should|would|will|it|its|this|that|these|there|my|me|we|our|you|your|they|their|them|how|what|which|who|where|when|want|get|make|use|happens?|way|possible)$/;
  const word = term.toLowerCase();
  if (stopWords.test(word)) return null;
  return word
    .replace(/^kept$/, "keep")
    .replace(/^postgresql$/, "postgres")
    .replace(/(?<=\w{2}[^su])s$/, "")
    .replace(/(?<=\w{3})(ing|(?<!e)ed)$/, "")
    .replace(/(?<=\w{6})ment$|(?<=\w{5})(ation|ate?|en(t|ce|cy))$|(?<=\w{3}[st])ion$/, "")
    .replace(/(?<=\w{3})(ie|[iye])$/, "")
    .replace(/(?<=\w{2})([a-z])\1$/, "$1");
}

/** Ranks the guide first, then the reference, the API, and the changelog and reports. */
function boostDocument(url: string): number {
  if (/\/docs\/(api\/)?README/.test(url)) return 0.1;
  if (url.includes("/docs/api/")) return 0.4;
  if (/\/(CHANGELOG|tools\/)/.test(url)) return 0.2;
  if (url.includes("/docs/guide/")) return 1;
  return /\/docs\/reference\/(?!upgrading-older)/.test(url) ? 0.9 : 0.6;
}

export const search: DefaultTheme.LocalSearchOptions = {
  detailedView: true,
  miniSearch: {
    options: { tokenize: tokenizePage, processTerm },
    searchOptions: {
      tokenize: tokenizeQuery,
      boost: { title: 3, titles: 1, text: 1 },
      boostDocument,
      // Only the last word can be unfinished. Numbers, such as status codes, must match exactly.
      prefix: (term, index, terms) => index === terms.length - 1 && /^\D{3}/.test(term),
      fuzzy: (term) => (/^\D{6,}$/.test(term) ? 1 : false),
      weights: { prefix: 0.3, fuzzy: 0.15 },
      // Without a floor (d), a long table that mentions every word once does not win.
      bm25: { k: 1.2, b: 0.6, d: 0 },
    },
  },
  // The language label of a code block would be indexed as part of its first word.
  _render: (source, env, md) =>
    md.render(source, env).replaceAll(/<span class="lang">\w*<\/span>/g, ""),
};
