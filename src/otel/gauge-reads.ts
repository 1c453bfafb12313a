/**
 * Reads the database for a gauge. The SDK waits for every gauge before it exports any metric, so a
 * read gets limited time.
 */

/** A collection waits for twice as long as the last read took. A scrape times out after 10 s. */
const MIN_WAIT_MS = 2_000;
const MAX_WAIT_MS = 8_000;
/** A script may flush only once. The SDK gives up on an export after 30 s. */
const FIRST_WAIT_MS = 25_000;
/** Behind a lock, each read holds a connection. A second one gets past a dead connection. */
const MAX_OPEN_READS = 2;

/** `base/time.ts` has this too, but the build puts it in a chunk that loads Drizzle and zod. */
function awaitAtMost(ms: number, work: Promise<void>): Promise<void> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(resolve, ms);
    void work.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

export interface GaugeReads<T> {
  /** Starts a read, and waits for it for a limited time. Rejects if it fails in that time. */
  read(): Promise<void>;
  /** True if a read has failed since the last one succeeded. */
  hasFailed(): boolean;
  /** The result of the last read that succeeded. */
  getLatest(): T | undefined;
  /** How old that result is. Without one, how long reads have not succeeded. */
  getAgeMs(): number;
  /** How long reads have not succeeded, at the end of the current wait. */
  awaitStaleMs(): Promise<number>;
}

export function createGaugeReads<T>(list: () => Promise<T>): GaugeReads<T> {
  let latest: { readonly result: T; readonly startedAtMs: number } | undefined;
  let openReads: readonly symbol[] = [];
  let unreadSinceMs: number | undefined;
  let hasFailed = false;
  let waitMs = FIRST_WAIT_MS;
  let lastWait: Promise<void> | undefined;
  const getMsSince = (atMs: number | undefined): number =>
    atMs === undefined ? 0 : performance.now() - atMs;

  const refresh = async (own: symbol, startedAtMs: number): Promise<void> => {
    openReads = [...openReads, own];
    unreadSinceMs ??= startedAtMs;
    try {
      const result = await list();
      if (!openReads.includes(own)) return;
      latest = { result, startedAtMs };
      hasFailed = false;
      unreadSinceMs = undefined;
      waitMs = Math.min(Math.max(2 * getMsSince(startedAtMs), MIN_WAIT_MS), MAX_WAIT_MS);
      // Earlier reads wait for no lock, or this one would too. Their connections may be dead.
      openReads = openReads.slice(openReads.indexOf(own));
    } catch (error) {
      if (openReads.includes(own)) hasFailed = true;
      throw error;
    } finally {
      openReads = openReads.filter((other) => other !== own);
    }
  };
  const awaitRefresh = async (): Promise<void> => {
    // An old read may only have been frozen with its process, so the new one gets some time too.
    const isHung = openReads.length > 0 && getMsSince(unreadSinceMs) >= MAX_WAIT_MS;
    const own = Symbol();
    const startedAtMs = performance.now();
    try {
      await awaitAtMost(isHung ? MIN_WAIT_MS : waitMs, refresh(own, startedAtMs));
      // An earlier read may have ended meanwhile, but its result is not current.
      if (openReads.includes(own)) unreadSinceMs ??= startedAtMs;
    } finally {
      waitMs = Math.min(waitMs, MAX_WAIT_MS);
    }
  };
  return {
    hasFailed: () => hasFailed,
    getLatest: () => latest?.result,
    getAgeMs: () => getMsSince(latest?.startedAtMs ?? unreadSinceMs),
    async read() {
      lastWait = openReads.length < MAX_OPEN_READS ? awaitRefresh() : undefined;
      await lastWait;
    },
    async awaitStaleMs() {
      await Promise.allSettled([lastWait]);
      return getMsSince(unreadSinceMs);
    },
  };
}
