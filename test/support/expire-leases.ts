import type pg from "pg";
import { waitUntil } from "./wait-until.js";

/**
 * Expires the leases of a killed process, and returns how many it had. No other worker may be running.
 *
 * The server still executes a claim that the process had sent. So this waits for it first, or the
 * claim would take the expired job again, and any job that the test enqueues next.
 */
export async function expireLeasesAfterKill(pool: pg.Pool): Promise<number> {
  await waitUntil("the killed process's sessions have ended", async () => {
    const { rows } = await pool.query(`select from pg_stat_activity
      where datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()
        and (state <> 'idle' or application_name like 'drizzle-queue %')`);
    return rows.length === 0;
  });
  const { rows } = await pool.query(
    "update queue_jobs set lease_until = statement_timestamp() - interval '1 minute' where status = 'running' returning id",
  );
  return rows.length;
}
