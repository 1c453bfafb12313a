/** The studio's HTTP server and its access checks. */
import { Buffer } from "node:buffer";
import { spawn } from "node:child_process";
import { randomBytes, timingSafeEqual } from "node:crypto";
import { once } from "node:events";
import { createServer, type RequestListener, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import process from "node:process";
import { nodeListener } from "../../base/node-listener.js";
import { MAX_NAME_BYTES } from "../../base/options.js";
import { createDashboard, type DashboardOptions } from "../../dashboard/create-dashboard.js";
import { getOsUser, openAuditLog, printActions } from "../audit-log.js";
import {
  BUNDLE_OPTION,
  type CommandOptions,
  parseIntegerOption,
  stringOption,
  UsageError,
} from "../command.js";

const DEFAULT_PORT = 4984;

/** The options of the commands that serve the studio. */
export const STUDIO_OPTIONS = {
  port: stringOption("number", `Port to listen on (default: ${DEFAULT_PORT}, or any free port)`),
  open: { type: "boolean", about: "Open the URL in your browser" },
  ...BUNDLE_OPTION,
} as const satisfies CommandOptions;

export function parsePort(text: string | undefined): number | undefined {
  const port = parseIntegerOption("--port", text);
  if (port === undefined || port <= 65_535) return port;
  throw new UsageError(`--port must be at most 65535, got "${text}".`);
}

/**
 * Creates the secret part of the studio's URL. It is in the path, because a cookie would be sent to
 * every port of this host. The dashboard's referrer policy keeps the path from other origins.
 */
export const createToken = (): string => randomBytes(16).toString("hex");

interface StudioSettings {
  readonly token: string;
  readonly access: true | "read-only";
  /** Whether the queue has the app's definitions, which the forms need. */
  readonly hasApp: boolean;
}

/** The actions that need the app's definitions. */
const APP_ACTIONS = ["enqueue", "send", "edit-payload", "run-schedule"] as const;

/** Tells staging from production if they share a database. */
function addTablesToName({
  name,
  queue,
}: Pick<DashboardOptions, "name" | "queue">): string | undefined {
  const tables = `${queue.tables.schema}.${queue.tables.prefix}*`;
  if (tables === "public.queue_*") return name;
  const both = `${tables} in ${name}`;
  return name && Buffer.byteLength(both) <= MAX_NAME_BYTES ? both : tables;
}

/** Creates the studio's request listener. */
export const createStudio = (
  app: Pick<DashboardOptions, "queue" | "db" | "name" | "environment" | "schedules">,
  { token, access, hasApp }: StudioSettings,
): RequestListener =>
  nodeListener(
    createDashboard({
      ...app,
      name: addTablesToName(app),
      queue: {
        ...app.queue,
        instrumentation: [app.queue.instrumentation ?? [], openAuditLog(), printActions].flat(),
      },
      actor: getOsUser,
      showPayloads: true,
      allow: ["reschedule", "delete", "set-limit", ...(hasApp ? APP_ACTIONS : [])],
      basePath: `/${token}`,
      authorize: (request) => findRejection(request, token) ?? access,
    }),
  );

/** Serves requests on the loopback interface, and returns the server's origin. */
export async function listenLocally(
  listener: RequestListener,
  port: number | undefined,
): Promise<string> {
  const server = createServer(listener);
  if (port === undefined) await listen(server, DEFAULT_PORT).catch(() => listen(server, 0));
  else await listen(server, port);
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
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
    "Open the full URL that drizzle-queue printed in your terminal. It changes each time the studio starts.",
  );
}

const forbidden = (text: string): Response => new Response(text, { status: 403 });

export function openBrowser(url: string): void {
  const openers: Readonly<Record<string, readonly string[]>> = {
    darwin: ["open"],
    win32: ["cmd", "/c", "start"],
  };
  const [program = "xdg-open", ...args] = openers[process.platform] ?? [];
  const warn = (): boolean =>
    process.stderr.write("Could not start a browser. Open the URL yourself.\n");
  // Detached, so that Ctrl-C does not also close the browser.
  spawn(program, [...args, url], { stdio: "ignore", detached: true })
    .on("error", warn)
    .on("exit", (code) => code === 0 || warn());
}
