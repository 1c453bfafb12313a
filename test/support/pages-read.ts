import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import pg from "pg";
import type { Fixture } from "./fixture.js";

/** A database session that counts the pages it reads. */
export interface PageCountingSession {
  readonly db: NodePgDatabase;
  /** Returns how many 8 kB table and index pages `action` read. */
  countPagesRead(action: () => Promise<unknown>): Promise<number>;
  close(): Promise<void>;
}

/** Makes a session report its I/O statistics now. PostgreSQL may otherwise delay them by 10 s. */
const FLUSH_SQL = "select pg_stat_force_next_flush()";

const flushIdleConnections = (pool: pg.Pool): Promise<unknown> =>
  Promise.all(Array.from({ length: pool.idleCount }, () => pool.query(FLUSH_SQL)));

/**
 * Uses a single connection, so that it can flush its own statistics. PostgreSQL sums the reads of all
 * sessions, so each count first flushes the fixture's pool, to exclude the test's setup.
 */
export function openPageCountingSession(
  fixture: Pick<Fixture, "url" | "pool">,
  table = "queue_jobs",
): PageCountingSession {
  const pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
  const pagesRead = async (): Promise<number> => {
    await pool.query(FLUSH_SQL);
    const { rows } = await pool.query<{ pages: string }>(
      "select heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read as pages from pg_statio_user_tables where relname = $1",
      [table],
    );
    return Number(rows[0]?.pages);
  };
  return {
    db: drizzle(pool),
    async countPagesRead(action) {
      await flushIdleConnections(fixture.pool);
      const before = await pagesRead();
      await action();
      return (await pagesRead()) - before;
    },
    close: () => pool.end(),
  };
}
