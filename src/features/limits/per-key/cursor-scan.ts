/**
 * Decides when to run the cursor scan (`cursor-scan-sql.ts`), and whether per-key claims use the
 * cursors that it returns (ADR 0033). A cursor is the index position of a limit key's oldest job.
 * Claims start reading there, which skips dead index entries.
 *
 * Invariant: a cursor can delay a job but never hide it. Every claim that used cursors is followed
 * by a scan, and a scan that finds that the oldest jobs have changed is followed by a claim.
 */
import { monotonicMs, timing } from "../../../base/time.js";
import { pauseAfterScanMs } from "../../../engine/claim/scan-scheduler.js";
import type { WorkerContext } from "../../../engine/context.js";
import type { BacklogCursor } from "./backlog-sql.js";
import { type CursorScanResult, computeKeyCursors } from "./cursor-scan-sql.js";

export type CursorScanner = ReturnType<typeof createCursorScanner>;

/**
 * Saved start positions speed up claims, but computing them costs an index scan. If there are none
 * yet, that scan runs only after claims have taken this many times `slowMs` in total, so an idle
 * worker rarely runs it.
 */
const SCAN_THRESHOLD_FACTOR = 25;

/**
 * The query that computes where claims start reading is allowed `timing.slowCursorScanMs` per this
 * many (priority, limit key, job name) groups. Taking longer indicates index bloat. A fixed time
 * limit would mistake many keys for bloat.
 */
const BACKLOGS_PER_TIME_BUDGET = 200;

/**
 * Serializes the index positions at which claims start reading, to detect changes. Positions with
 * id 0 are omitted: they refer to no job, and advance with the clock.
 */
const serializeCursors = (cursors: readonly BacklogCursor[] | undefined): string | undefined =>
  JSON.stringify(cursors?.filter(({ id }) => id !== 0));

/**
 * Tracks the index positions (cursors) at which one queue's per-key claims start reading. They are
 * used only once dead index entries make reading from the start slow.
 */
export function createCursorScanner(queue: string) {
  let cursors: readonly BacklogCursor[] | undefined;
  /** The total execution time of all claims since the last scan began. Undefined if none ran. */
  let claimTimeMs: number | undefined;
  let cooldownEndMs = 0;
  /**
   * If reading the index from its start takes this long, claims use saved start positions instead.
   */
  let slowMs = timing.slowCursorScanMs;

  return {
    queue,
    /**
     * The index positions at which the next claim starts reading. Undefined to read from the start.
     */
    cursors: (): readonly BacklogCursor[] | undefined => cursors,
    onClaim(tookMs: number): void {
      claimTimeMs = (claimTimeMs ?? 0) + tookMs;
    },
    /**
     * Makes claims read the index from its start again. Call when jobs may have appeared before the
     * saved start positions (cursors).
     */
    resetCursors(): void {
      cursors = undefined;
    },
    dueMs(): number {
      if (claimTimeMs === undefined) return Infinity;
      const isWanted = cursors !== undefined || claimTimeMs >= SCAN_THRESHOLD_FACTOR * slowMs;
      return isWanted ? cooldownEndMs : Infinity;
    },
    onScanStart(): void {
      claimTimeMs = undefined;
    },
    /**
     * Stores newly computed start positions for claims. Returns true if claims that used the
     * previous positions may have skipped a job.
     */
    onResult(scan: CursorScanResult, nowMs: number): boolean {
      const before = serializeCursors(cursors);
      slowMs = timing.slowCursorScanMs * Math.max(1, scan.backlogs / BACKLOGS_PER_TIME_BUDGET);
      // If reading the index from its start was fast, it has few dead entries, so claims need no
      // saved start positions.
      cursors = scan.tookMs < slowMs ? undefined : (scan.cursors ?? undefined);
      cooldownEndMs = nowMs + pauseAfterScanMs(scan.tookMs);
      return before !== undefined && before !== serializeCursors(cursors);
    },
  };
}

/**
 * Registers the background task that computes where per-key claims start reading, so that they skip
 * dead index entries. Call the returned function after each per-key claim.
 */
export function addCursorScanTask(context: WorkerContext): (scanner: CursorScanner) => void {
  const { tables, tasks, connectionFor, loops } = context;
  const scanners = new Set<CursorScanner>();

  const runScan = async (scanner: CursorScanner): Promise<void> => {
    const sentAtMs = monotonicMs();
    // If the query fails, this default clears the saved start positions. Stale ones could hide jobs
    // for as long as the query keeps failing.
    let scan: CursorScanResult = { cursors: null, backlogs: 0, tookMs: Infinity };
    scanner.onScanStart();
    try {
      scan = await computeKeyCursors(connectionFor("slow"), tables, scanner.queue);
    } finally {
      const nowMs = monotonicMs();
      // Cap the server's timing at the round-trip time, in case the server's clock jumped.
      const tookMs = Math.min(scan.tookMs, nowMs - sentAtMs);
      if (scanner.onResult({ ...scan, tookMs }, nowMs)) loops.claimAt(nowMs);
    }
  };

  const { wake } = tasks.add({
    name: "survey lines",
    async run() {
      for (const scanner of scanners) if (scanner.dueMs() <= monotonicMs()) await runScan(scanner);
      return Math.min(...[...scanners].map((scanner) => scanner.dueMs())) - monotonicMs();
    },
  });

  return (scanner) => {
    scanners.add(scanner);
    if (scanner.dueMs() < Infinity) wake();
  };
}
