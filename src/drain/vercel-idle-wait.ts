/**
 * Vercel suspends an instance between requests, and its idle connections then stay open. An app
 * prevents that by waiting for the idle timeout after each use of its pool, as `attachDatabasePool`
 * does. But only a use in a request's async context can start that wait, and a drain has its own.
 */
import { awaitAtMost } from "../base/time.js";
import { isPgPool } from "../db/drivers/node-postgres.js";
import { labelSql } from "../db/statements/statement.js";

const MAX_WAIT_MS = 1_000;

/** On Vercel, uses an idle connection in the caller's async context. Never rejects. */
export async function restartVercelIdleWait(
  getPool: () => unknown,
  remainingMs: number,
): Promise<void> {
  if (!(Symbol.for("@vercel/request-context") in globalThis)) return;
  // A failure leaves no connection to wait for, and must not replace the call's result.
  const used = useIdleConnection(getPool).catch(() => undefined);
  await awaitAtMost(Math.min(MAX_WAIT_MS, remainingMs / 2), used);
}

async function useIdleConnection(getPool: () => unknown): Promise<void> {
  const client = getPool();
  const pool = Object(client);
  if (isPgPool(client)) {
    if (pool.idleCount > pool.waitingCount) (await pool.connect()).release();
  } else if (pool.stats?.idle > 0 && pool.options?.idle_timeout) {
    // Only a query tells Vercel about a request on postgres.js, and only since version 4 (`stats`).
    await pool.unsafe(labelSql("idle_wait", "select 1"));
  }
}
