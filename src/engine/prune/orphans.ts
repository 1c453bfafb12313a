/**
 * Deletes orphans: step and output rows whose job no longer exists.
 *
 * No index can find such rows, so a cursor walks the table, a few pages per pass. A short-lived
 * worker (a drain) runs only one pass, and would never get beyond the start of the table. So the
 * first pass also checks a random position and the last page (ADR 0017).
 */
import type { PrunePass, StartTurn } from "./prune-pass.js";

export interface OrphanSweepPage {
  /** The cursor for the next page. Null at the end of the table. */
  readonly next: number | null;
  /** The highest cursor value in the table. 0 if it is empty. */
  readonly max: number;
  readonly deleted: number;
}

/**
 * A worker's first search for rows of deleted jobs samples the start of the table, a random
 * position and the end. It leaves each position after this many pages without such rows.
 */
const MAX_ORPHAN_FREE_PAGES = 5;

/**
 * Creates the pruning pass that deletes step or output rows whose job no longer exists.
 *
 * @param pageSize How many distinct ids `sweepPage` checks per call.
 */
export function createOrphanSweep(
  sweepPage: (after: number) => Promise<OrphanSweepPage>,
  pageSize: number,
  startTurn: StartTurn,
): PrunePass {
  let cursor = 0;
  let isFirst = true;

  /**
   * Deletes orphaned rows page by page, until `maxCleanPages` pages have had none. Returns the size
   * of the id range still unchecked, or 0 at the end of the table or of the turn.
   */
  const sweep = async (maxCleanPages: number): Promise<number> => {
    const isTurnOver = startTurn();
    for (let cleanPages = 0; !isTurnOver(); ) {
      const { next, max, deleted } = await sweepPage(cursor);
      cursor = next ?? 0;
      if (next === null) break;
      if (deleted === 0) cleanPages += 1;
      if (cleanPages === maxCleanPages) return max - cursor;
    }
    return 0;
  };

  return async () => {
    let remaining = await sweep(isFirst ? MAX_ORPHAN_FREE_PAGES : 1);
    // On the first pass, also check a random later position and then the end of the table.
    for (const fraction of isFirst ? [Math.random(), 1] : []) {
      if (remaining <= 0) break;
      cursor += Math.floor(fraction * Math.max(0, remaining - pageSize));
      remaining = await sweep(MAX_ORPHAN_FREE_PAGES);
    }
    isFirst = false;
  };
}
