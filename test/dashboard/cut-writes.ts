import type { createTcpProxy } from "../support/tcp-proxy.js";

export const isWrite = (chunk: Buffer): boolean =>
  /drizzle-queue:(cancel_jobs|requeue_jobs|run_(unscheduled_)?jobs_now)/.test(chunk.toString());

/** Lets this many writes commit, loses the answer to the last, and then refuses connections. */
export function cutAfterWrites(
  proxy: Awaited<ReturnType<typeof createTcpProxy>>,
  count: number,
): void {
  let writes = 0;
  proxy.intercept((chunk, direction) => {
    if (direction === "toServer") writes += Number(isWrite(chunk));
    if (direction === "toServer" || writes < count) return "pass";
    // The server sends ReadyForQuery once it has committed.
    if (chunk.includes("Z\0\0\0\x05I")) {
      proxy.refuse();
      proxy.cut();
    }
    return "drop";
  });
}
