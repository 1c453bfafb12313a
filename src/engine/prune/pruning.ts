import type { QueueEvent } from "../../base/events.js";
import type { Executor } from "../../db/executor.js";
import type { CheckedRetention } from "./retention.js";
import type { JobsToPrune, OldRow, OldRows } from "./sql.js";

/** Deletes old rows of one kind page by page, until none is left that can go. After an error, the next pass goes on from there. */
export type Pass = () => Promise<void>;

/** Makes the passes of one worker. */
export interface Pruner {
  readonly connection: Executor;
  isStopped(): boolean;
  /** @param event Tells that so many rows were deleted. */
  rows(rows: OldRows, event: (count: number) => QueueEvent): Pass;
  /** One pass for each outcome whose jobs are not kept for ever. It leaves jobs that a row of the app refers to. */
  jobs(ageMs: CheckedRetention["jobsMs"], which?: JobsToPrune): readonly Pass[];
}

export interface PruningOptions {
  readonly find: (after: OldRow | null, limit: number) => Promise<readonly OldRow[]>;
  /** Leaves out those that a row of the app refers to. */
  readonly unreferenced: (ids: readonly number[]) => Promise<readonly number[]>;
  /** Deletes all of these or, when it rejects, none. */
  readonly remove: (ids: readonly number[]) => Promise<number>;
  /** Whether one of the rows may be at fault, such as one that an app's foreign key holds. */
  readonly isRefusal: (error: unknown) => boolean;
  readonly onPruned: (count: number) => void;
  /** Told once, where the database refuses to delete more than a few, with its words. */
  readonly onHeld: (error: unknown) => void;
  readonly isStopped: () => boolean;
  readonly sleep: (delayMs: number) => Promise<void>;
  readonly nowMs: () => number;
}

/** A foreign key of the app without an index makes each delete read a whole table, so it begins with few. */
const FIRST_PAGE = 20;
const MAX_PAGE = 1_000;
/** A page that takes longer is followed by a smaller one, in milliseconds: others use the connection too. */
const SLOW_MS = 100;
/** It rests for this many times as long as a page took. */
const REST = 4;
/** A few held rows are nobody's trouble. */
const MANY_HELD = 10;
/**
 * After so many rows that were refused one by one, with none deleted between them, the pass ends: each is an error in
 * the server's log.
 */
const MAX_REFUSED = 10;
/** How long rows that were passed over, locked or held, are left alone, in milliseconds. */
export const ROUND_MS = 3_600_000;
/** They are left alone for so many times as long as it took to look at all rows. */
const ROUND_REST = 20;

/** Creates the pruning of one kind of rows, which keeps how far it has come. */
export function createPruning(options: PruningOptions): Pass {
  const { nowMs } = options;
  let size = FIRST_PAGE;
  // Rows grow old in their order, so behind this row are all rows that a pass has not seen.
  let after: OldRow | null = null;
  let roundSinceMs = nowMs();
  /** When all old rows are looked at anew; undefined until the end was reached. */
  let nextRoundMs: number | undefined;
  /** What the database said when a row of the app held others. From then on such rows are left out before they are tried. */
  let refusal: { readonly error: unknown } | undefined;
  /** How many rows of this round are held. */
  let held = 0;
  let hasTold = false;

  const countHeld = (count: number, error: unknown): void => {
    held += count;
    if (hasTold || held < MANY_HELD) return;
    hasTold = true;
    options.onHeld(error);
  };

  const leaveOutReferenced = async (ids: readonly number[], error: unknown) => {
    const free = await options.unreferenced(ids);
    countHeld(ids.length - free.length, error);
    return free;
  };

  /** What to try next where some of these were refused: none where it is a single row. */
  const withoutRefused = async (
    ids: readonly number[],
    error: unknown,
  ): Promise<readonly (readonly number[])[]> => {
    const free = await leaveOutReferenced(ids, error);
    if (free.length < ids.length) {
      refusal ??= { error };
      return [free];
    }
    if (ids.length > 1) return halvesOf(ids);
    countHeld(1, error);
    return [];
  };

  /**
   * Deletes those that can go. Where it is not a row of the app that holds some, but a trigger, say, they are found half by half.
   *
   * @returns Whether so many were refused that the rest was left.
   */
  const remove = async (ids: readonly number[]): Promise<boolean> => {
    const parts = [refusal === undefined ? ids : await leaveOutReferenced(ids, refusal.error)];
    let refused = 0;
    for (let part = parts.pop(); part !== undefined; part = parts.pop()) {
      if (options.isStopped()) return false;
      if (part.length === 0) continue;
      try {
        const count = await options.remove(part);
        if (count === 0) continue;
        refused = 0;
        options.onPruned(count);
      } catch (error) {
        if (!options.isRefusal(error)) throw error;
        const rest = await withoutRefused(part, error);
        if (rest.length === 0) refused += 1;
        if (refused >= MAX_REFUSED) return true;
        parts.push(...rest);
      }
    }
    return false;
  };

  /** Deletes one page; tells whether there is more to do in this pass, and how long it took. */
  const page = async (): Promise<{ readonly isLast: boolean; readonly tookMs: number }> => {
    const startedMs = nowMs();
    const limit = size;
    try {
      const rows = await options.find(after, limit);
      const isRestLeft = rows.length > 0 && (await remove(rows.map(({ id }) => id)));
      after = rows.at(-1) ?? after;
      const isEnd = rows.length < limit;
      if (isEnd) endRound();
      return { isLast: isEnd || isRestLeft, tookMs: nowMs() - startedMs };
    } finally {
      const isSlow = nowMs() - startedMs > SLOW_MS;
      size = isSlow ? Math.max(FIRST_PAGE, Math.floor(limit / 2)) : Math.min(MAX_PAGE, limit * 2);
    }
  };

  /** Only behind the last row: where many are held, those behind them would never be reached. */
  const endRound = (): void => {
    const tookMs = nowMs() - roundSinceMs;
    nextRoundMs ??= roundSinceMs + Math.max(ROUND_MS, tookMs * ROUND_REST);
  };

  return async () => {
    for (let isLast = false; !isLast && !options.isStopped(); ) {
      const done = await page();
      isLast = done.isLast;
      if (!isLast) await options.sleep(done.tookMs * REST);
    }
    if (nextRoundMs === undefined || nowMs() < nextRoundMs) return;
    roundSinceMs = nowMs();
    nextRoundMs = undefined;
    after = null;
    held = 0;
  };
}

/** In any order: else what stands at the end of a page would be left in each round. */
function halvesOf(ids: readonly number[]): readonly (readonly number[])[] {
  const half = Math.floor(ids.length / 2);
  const halves = [ids.slice(half), ids.slice(0, half)];
  return Math.random() < 0.5 ? halves : halves.toReversed();
}
