import type { LimitedAnswer } from "../../queries/claim/claim-within-limit.js";
import {
  FIRST_PAGE,
  JOBS_AT_END,
  type PageStart,
  type UncheckedSearch,
} from "../../queries/claim/lines.js";
import { PAUSE_FACTOR } from "./full-scans.js";

/**
 * Decides where the claims in turns look for unchecked jobs (`lines.ts`): those of a producer that does not know `perKey`,
 * and those that are older than the limit.
 *
 * Every claim looks at the newest due jobs, which finds most of them at once. A *pass* reads all due jobs, one page with each
 * claim. The pause between two passes grows with their length: it is a fraction of a second in a short queue, and about a
 * minute behind a million jobs.
 */
export interface UncheckedJobs {
  /** The search for a claim that leaves now. */
  next(nowMs: number): UncheckedSearch;
  /** When a claim has to leave for the sake of a pass. */
  dueMs(): number;
  /** Learns from the answer to the last claim. */
  learn(answer: LimitedAnswer, nowMs: number): void;
  /** Shortens the pause: there may be unchecked jobs that are not among the newest. */
  hurry(): void;
}

/** The look at the newest jobs reaches so far behind the last one, for transactions that commit late. In milliseconds. */
const COMMIT_LAG_MS = 2_000;
/** The pause after a pass is so many times as long as the pass, unless it is hurried. */
const UNHURRIED_FACTOR = 40;

/** Begins with a pass. */
export function createUncheckedJobs(): UncheckedJobs {
  /** When the last claim left, and whether it had a page. */
  let sentMs = 0;
  let hasPage = false;
  /** When the last claim left that has looked at the newest jobs. */
  let lookedMs: number | undefined;
  /** The next page of the pass under way. */
  let page: PageStart | undefined = FIRST_PAGE;
  /** When the last pass ended, and how long the server read its pages in vain. */
  let endedMs = 0;
  let wastedMs = 0;
  let isHurried = false;

  const nextPassMs = (): number =>
    endedMs + wastedMs * (isHurried ? PAUSE_FACTOR : UNHURRIED_FACTOR);

  return {
    next(nowMs) {
      if (page === undefined && nowMs >= nextPassMs()) {
        page = FIRST_PAGE;
        wastedMs = 0;
        isHurried = false;
      }
      sentMs = nowMs;
      hasPage = page !== undefined;
      return { newestMs: nowMs - (lookedMs ?? nowMs) + COMMIT_LAG_MS, page };
    },
    dueMs() {
      if (page !== undefined) return 0;
      // A claim without a page may have missed the job that it was sent for.
      return hasPage && !isHurried ? Number.POSITIVE_INFINITY : nextPassMs();
    },
    learn({ limit, tookMs }, nowMs) {
      const { found, nextPage } = limit?.unchecked ?? { found: 0, nextPage: null };
      lookedMs = sentMs;
      // There may be more of them behind the newest ones.
      if (found >= JOBS_AT_END) isHurried = true;
      if (!hasPage) return;
      if (found < JOBS_AT_END) wastedMs += tookMs;
      page = nextPage ?? undefined;
      endedMs = nowMs;
    },
    hurry() {
      isHurried = true;
    },
  };
}
