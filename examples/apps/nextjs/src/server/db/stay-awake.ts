import { setTimeout as sleep } from "node:timers/promises";
import { waitUntil } from "@vercel/functions";
import type { Pool, PoolClient } from "pg";

/** Keeps Vercel from suspending the instance until the pool has closed its idle connections. */
export function stayAwakeWhileConnected(pool: Pool): void {
  const idleMs = pool.options.idleTimeoutMillis ?? 10_000;
  const onRelease = new WeakMap<PoolClient, () => void>();
  pool.on("acquire", (client) => {
    const released = new Promise<void>((resolve) => onRelease.set(client, resolve));
    waitUntil(released.then(() => sleep(idleMs + 100))); // does nothing outside a request
  });
  pool.on("release", (_error, client) => onRelease.get(client)?.());
}
