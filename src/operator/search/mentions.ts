/**
 * Finds the jobs that mention a text, newest first. No index serves this, so it is a
 * series of short scans, which the caller may stop and continue. It never selects jobs to change.
 */

import type { TaggedJob } from "../../admin/jobs/tag-lookup.js";
import { hasRetryError } from "../../admin/jobs/tag-lookup.js";
import { checkString } from "../../base/options.js";
import { type FormerNamesByJob } from "../../define/earlier-names.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import { epochMsToDate } from "../../row/read.js";
import type { AdminScope } from "../scope.js";
import { listSoughtValues } from "./copied-text.js";
import { checkFilters } from "./filters.js";
import type { Search } from "./grammar.js";
import { candidatePatterns, createMatcher, type Mention } from "./mention-matcher.js";
import { getJobs, MAX_SEARCH_BYTES } from "./search-jobs.js";
import { SCAN_JOBS, SEARCHED_FIELDS } from "./sql.js";

export interface MentionRequest extends Search {
  /** Set it only for someone who may see payloads, since a match reveals part of one. */
  readonly hasPayloads: boolean;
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
  readonly candidate: readonly string[] | null;
  readonly is_last: boolean;
}

/** @throws {QueueError} `INVALID_OPTION` if a filter is invalid, or the text is empty or too long. */
export async function findMentions(
  { db, tables }: AdminScope,
  definitions: FormerNamesByJob,
  { text, filters, hasPayloads, before, limit, budgetMs }: MentionRequest,
): Promise<MentionPage> {
  checkString("The search text", text.trim(), MAX_SEARCH_BYTES);
  const deadlineMs = performance.now() + budgetMs;
  const executor = toExecutor("search", db);
  const sought = listSoughtValues(text);
  const valid = checkFilters(filters, definitions);
  // The text that the server compares lacks the labels, as in `worker web-1`.
  const labels = Object.keys(SEARCHED_FIELDS).join();
  const required = sought.filter(
    (each) => sought.length === 1 || !labels.includes(each.text.toLowerCase()),
  );
  const values = { ...candidatePatterns(required), ...valid, hasPayloads };
  const findMention = createMatcher(sought);
  const mentions = new Map<number, Mention>();
  let last: ScannedRow | undefined;
  do {
    const rows = await executor.run(
      SCAN_JOBS(tables, hasRetryError(valid), { ...values, before: last?.id ?? before }),
    );
    last = rows
      .map(({ found }): ScannedRow => JSON.parse(String(found)))
      .find(({ id, candidate, is_last }) => {
        const mention = candidate === null ? undefined : findMention(...candidate);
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
