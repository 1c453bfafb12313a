/** The studio's HTTP server and its access checks. */
import { Buffer } from "node:buffer";
import { randomBytes, timingSafeEqual } from "node:crypto";
import { once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { nodeListener } from "../base/node-listener.js";
import { createDashboard, type DashboardOptions } from "../dashboard/create-dashboard.js";
import { UsageError } from "./command.js";

export const DEFAULT_PORT = 4984;

/** Serves the dashboard on the loopback interface, and returns its secret URL. */
export async function serveStudio(
  options: Omit<DashboardOptions, "basePath" | "authorize">,
  access: true | "read-only",
  port: number | undefined,
): Promise<string> {
  // The token is in the path, because a cookie would be sent to every port of this host. The
  // dashboard's referrer policy keeps the path from other origins.
  const token = randomBytes(16).toString("hex");
  const dashboard = createDashboard({
    ...options,
    basePath: `/${token}`,
    authorize: (request) => findRejection(request, token) ?? access,
  });
  const server = createServer(nodeListener(dashboard));
  if (port === undefined) await listen(server, DEFAULT_PORT).catch(() => listen(server, 0));
  else await listen(server, port);
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}/${token}/`;
}

async function listen(server: Server, port: number): Promise<void> {
  try {
    await once(server.listen(port, "127.0.0.1"), "listening");
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    const problem = code === "EADDRINUSE" ? "is already in use" : `cannot be opened (${code})`;
    throw new UsageError(`Port ${port} ${problem}. Choose another, or omit --port.`);
  }
}

function findRejection({ headers, url }: Request, token: string): Response | undefined {
  // The host check prevents DNS rebinding. Any port is accepted, so that SSH tunnels work.
  const host = headers.get("host") ?? "";
  if (!/^(127\.0\.0\.1|localhost)(:\d+)?$/.test(host))
    return forbidden("The studio is available only at 127.0.0.1 and localhost.");
  if (headers.has("origin") && headers.get("origin") !== `http://${host}`)
    return forbidden("The studio accepts requests only from its own pages.");
  const given = Buffer.from(new URL(url).pathname.split("/")[1] ?? "");
  if (given.length === token.length && timingSafeEqual(given, Buffer.from(token))) return undefined;
  return forbidden(
    "Open the full URL that drizzle-queue studio printed in your terminal. It changes each time the studio starts.",
  );
}

const forbidden = (text: string): Response => new Response(text, { status: 403 });
