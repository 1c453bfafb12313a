/** The probes of `worker --health` (ADR 0057). */
import { once } from "node:events";
import type { Server } from "node:http";
import type { WorkerHealth } from "../worker/index.js";
import { UsageError } from "./usage-error.js";

export interface HealthAddress {
  /** Undefined for all interfaces, since a probe comes from outside the container. */
  readonly host: string | undefined;
  readonly port: number;
}

export function parseHealthAddress(text: string): HealthAddress {
  const [, ipv6, host = ipv6, digits] = /^(?:\[(.+)\]:|([^:]+):)?(\d+)$/.exec(text) ?? [];
  const port = Number(digits);
  if (port >= 1 && port <= 65_535) return { host, port };
  throw new UsageError(
    `--health must be a port from 1 to 65535, such as 8080 or 127.0.0.1:8080, got "${text}".`,
  );
}

/** Answers until the process exits, and never delays that. The responses have only a status. */
export async function serveHealth(
  address: HealthAddress,
  getHealth: () => Pick<WorkerHealth, "isAlive" | "isReady">,
): Promise<Server> {
  // Loaded only now, to keep it out of workers that have no probes.
  const { createServer, STATUS_CODES } = await import("node:http");
  const server = createServer(({ url = "" }, response) => {
    const [path] = url.split("?", 1);
    let status = 404;
    if (path === "/alive") status = getHealth().isAlive ? 200 : 503;
    if (path === "/ready") status = getHealth().isReady ? 200 : 503;
    response.writeHead(status, { "content-type": "text/plain", "cache-control": "no-store" });
    response.end(`${STATUS_CODES[status]}\n`);
  });
  server.unref().on("connection", (socket) => socket.unref());
  try {
    await once(server.listen(address), "listening");
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    const problem = code === "EADDRINUSE" ? "is already in use" : `cannot be opened (${code})`;
    throw new UsageError(
      `Port ${address.port} ${problem}, so the worker did not start. Pass another to --health.`,
    );
  }
  return server;
}
