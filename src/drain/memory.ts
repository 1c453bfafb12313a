/** What a drain knows from its earlier calls. It is plain data, so Cloudflare's requests can share it. */
import { cancelsIoAfterRequest } from "../base/async-context.js";
import { getClient } from "../db/destination.js";
import type { PgDatabase } from "../db/executor.js";
import type { StartupMemory } from "../worker/create-worker.js";

/** Times are on the wall clock, because a platform may freeze the monotonic one between calls. */
export interface DrainMemory extends StartupMemory {
  /** The version of the database's setup that `startupReads` belongs to (`setup-version.ts`). */
  setupVersion?: string | undefined;
  prunedAtMs: number;
  hasRunSchedules: boolean;
}

export const createMemory = (): DrainMemory => ({
  fullStartAtMs: -Infinity,
  startupReads: {},
  prunedAtMs: -Infinity,
  hasRunSchedules: false,
});

const memoriesByQueue = new WeakMap<object, Map<string, DrainMemory>>();
/** An app may have a database for each tenant, or a new password for each call. */
const MAX_MEMORIES = 100;

/**
 * Returns the memory of a new drain. On Cloudflare each call has a new drain and a new pool, so
 * drains with the same queue, address and settings count as one.
 */
export function recall(queue: object, db: PgDatabase, settings: unknown): DrainMemory {
  const { options } = Object(getClient(db));
  if (!cancelsIoAfterRequest() || options === undefined) return createMemory();
  const { connectionString, host, port, database, user, connection } = options;
  const address = [connectionString, host, port, database, user, options.options, connection];
  const key = JSON.stringify([address, settings]);
  const memories = memoriesByQueue.get(queue) ?? new Map<string, DrainMemory>();
  const memory = memories.get(key) ?? createMemory();
  if (memories.size > MAX_MEMORIES) memories.clear();
  memoriesByQueue.set(queue, memories.set(key, memory));
  return memory;
}
