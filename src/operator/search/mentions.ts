/**
 * Finds the jobs whose payloads mention a text, newest first. No index serves this, so it is a
 * series of short scans, which the caller may stop and continue. It never selects jobs to change.
 */

import { parseNameFilter } from "../../admin/jobs/name-filter.js";
import type { TaggedJob } from "../../admin/jobs/tag-lookup.js";
import { checkString } from "../../base/options.js";
import { allJobNames, type FormerNamesByJob } from "../../define/earlier-names.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import { epochMsToDate } from "../../row/read.js";
import type { AdminScope } from "../scope.js";
import { listSoughtValues, QUOTED_TEXT, type SoughtValue, unwrap } from "./copied-text.js";
import { candidatePatterns, createMatcher, type Mention } from "./mention-matcher.js";
import { getJobs, MAX_SEARCH_BYTES } from "./search-jobs.js";
import { SCAN_PAYLOADS } from "./sql.js";

export interface MentionQuery {
  readonly text: string;
  /** What a payload must have to mention the text. */
  readonly values: readonly SoughtValue[];
  /** The only job name to search. */
  readonly name: string | undefined;
}

/**
 * Reads what an operator typed. A job name before or after the text narrows the search. One word
 * before an id or an address, as in `order 8812`, is only a label. Quotes make the text literal.
 */
export function parseMentionQuery(typed: string, jobs: FormerNamesByJob): MentionQuery {
  const findName = (word = ""): string | undefined =>
    /^name:(.+)/.exec(word)?.[1] ??
    Object.keys(jobs).find((name) => allJobNames(jobs, name).includes(word));
  const [, first, tail = ""] = /^([^\s"]+)\s+(.+)$/s.exec(typed.trim()) ?? [];
  const [, head = "", last] = /^(.*\S)\s+([^\s"]+)$/s.exec(typed.trim()) ?? [];
  const name = findName(first) ?? findName(last);
  const rest = name === undefined ? typed.trim() : findName(first) ? tail : head;
  const unlabelled = rest.replace(/^\p{L}+:?\s+(?=\S*[\d@]\S*$)/u, "").replace(/^#(?=\d+$)/, "");
  // A text that was copied from a sentence may end in its punctuation.
  return { ...parseMentionText(unlabelled.replace(/(?<=\w)[,;.]$/, "")), name };
}

function parseMentionText(copied: string): Omit<MentionQuery, "name"> {
  const isJson = /^"[^"]*"\s*:|^[{[]/.test(copied);
  const text = isJson ? copied : unwrap(copied);
  const isPhrase = !isJson && QUOTED_TEXT.test(copied);
  return { text, values: isPhrase ? [{ label: "", text }] : listSoughtValues(text) };
}

export interface MentionRequest extends MentionQuery {
  /** Only jobs with a lower id are searched. */
  readonly before: number;
  readonly limit: number;
  /** No further scan starts after this time. */
  readonly budgetMs: number;
}

export interface MentionPage {
  readonly jobs: readonly (TaggedJob & { readonly mention: Mention })[];
  /** The last job that was searched, whose id is the next `before`. Undefined after the oldest. */
  readonly reached: { readonly id: number; readonly createdAt: Date } | undefined;
}

interface ScannedRow {
  readonly id: number;
  readonly created_ms: number | string;
  readonly candidate: string | null;
  readonly is_last: boolean;
}

/**
 * Call it only for someone who may see payloads, since a match reveals part of one.
 *
 * @throws {QueueError} `INVALID_OPTION` if the text or the name is empty, or cannot be stored.
 */
export async function findMentions(
  { db, tables }: AdminScope,
  definitions: FormerNamesByJob,
  { text, values: sought, name, before, limit, budgetMs }: MentionRequest,
): Promise<MentionPage> {
  checkString("The search text", text, MAX_SEARCH_BYTES);
  const deadlineMs = performance.now() + budgetMs;
  const executor = toExecutor("search", db);
  const longest = sought.reduce((a, b) => (b.text.length > a.text.length ? b : a)).text;
  const values = { ...candidatePatterns(longest), ...parseNameFilter("search", name, definitions) };
  const findMention = createMatcher(sought);
  const mentions = new Map<number, Mention>();
  let last: ScannedRow | undefined;
  do {
    const rows = await executor.run(
      SCAN_PAYLOADS(tables, { ...values, before: last?.id ?? before }),
    );
    last = rows
      .map(({ found }): ScannedRow => JSON.parse(String(found)))
      .find(({ id, candidate, is_last }) => {
        const mention = candidate === null ? undefined : findMention(candidate);
        if (mention !== undefined) mentions.set(id, mention);
        return is_last || mentions.size === limit;
      });
  } while (last !== undefined && mentions.size < limit && performance.now() < deadlineMs);
  const jobs = await getJobs({ executor, tables }, [...mentions.keys()]);
  return {
    jobs: jobs.map((job) => ({ ...job, mention: mentions.get(job.id) as Mention })),
    reached: last && { id: last.id, createdAt: epochMsToDate(last.created_ms) },
  };
}
