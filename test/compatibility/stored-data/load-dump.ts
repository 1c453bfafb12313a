import type pg from "pg";
import { createReleasedTables, type ReleasedTables, upgradeTables } from "../released-tables.js";
import { CREATE_BOOKINGS_SQL } from "../shop.js";
import type { Version } from "../versions.js";
import { type Dump, readDump } from "./dump.js";

/** Inserts a dump's rows into the empty tables of its release. */
export async function loadDump(pool: pg.Pool, { sql }: Dump): Promise<void> {
  await pool.query(`${CREATE_BOOKINGS_SQL}; ${sql}`);
}

/**
 * The times at which something falls due or expires, and those from which pruning counts. Step keys
 * derive from `created_at`, and steps are matched with their job by it, so it must never move.
 * Schedules need no entry, since their tests use fixed years.
 */
const MOVING_TIMES: Readonly<Record<string, readonly string[]>> = {
  queue_jobs: [
    "available_at",
    "lease_until",
    "start_by",
    "finish_by",
    "finished_at",
    "first_due_at",
    "released_at",
    "cut_off_at",
  ],
  queue_steps: ["due_at"],
  queue_messages: ["sent_at", "delivered_at"],
  queue_processed_keys: ["processed_at", "expires_at"],
  queue_journal: ["finished_at"],
  queue_output: ["written_at"],
  queue_limits: ["held_until"],
};

/** The queue of the jobs whose `runAt` is a fixed date, which must stay as it is. */
const FIXED_DATES_QUEUE = "calendar";

/**
 * Moves the times of a loaded and migrated dump, so that its jobs are as due, and its rates as used
 * up, as when it was written.
 *
 * @returns The time that now stands for the dump's `writtenAt`.
 */
export async function moveToPresent(pool: pg.Pool, { writtenAt }: Dump): Promise<number> {
  const nowMs = Date.now();
  const ageMs = nowMs - Date.parse(writtenAt);
  // In milliseconds, because the length of a day depends on the session's time zone.
  const age = `${ageMs} * interval '1 millisecond'`;
  for (const [table, columns] of Object.entries(MOVING_TIMES)) {
    const moves = columns.map((column) => `${column} = ${column} + ${age}`);
    const filter = table === "queue_jobs" ? `where queue <> '${FIXED_DATES_QUEUE}'` : "";
    await pool.query(`update ${table} set ${moves.join()} ${filter}`);
  }
  // Activity is counted in whole periods, and the starts of a rate are in microseconds.
  await pool.query(`
    update queue_activity set begins_at = date_bin(minutes * interval '1 minute', begins_at + ${age}, 'epoch')
      where minutes > 0;
    update queue_limits set
      starts = to_jsonb(array(select at::bigint + ${ageMs}000 from jsonb_array_elements(starts) as at)),
      key_starts = (select array_agg(at + ${ageMs}000) from unnest(key_starts) as at)`);
  return nowMs;
}

/** Returns a migrated database with a release's dump, and the notes of one of its topics. */
export async function openDump<Notes>(
  version: Version,
  topic = "",
): Promise<ReleasedTables & { readonly notes: Notes }> {
  const dump = readDump(version);
  const database = await createReleasedTables(version);
  await loadDump(database.pool, dump);
  await upgradeTables(database);
  await moveToPresent(database.pool, dump);
  return { ...database, notes: dump.notes[topic] as Notes };
}
