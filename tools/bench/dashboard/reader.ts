/** Loads pages and runs commands with one version of the package, as an app would install it. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath, pathToFileURL } from "node:url";
import { drizzle as drizzlePg } from "drizzle-orm/node-postgres";
import { drizzle as drizzlePostgresJs } from "drizzle-orm/postgres-js";
import type * as Dashboard from "drizzle-queue/dashboard";
import pg from "pg";
import postgres from "postgres";
import { buildPackage } from "../../build/bundle.js";
import { DASHBOARD_OPTIONS } from "../../shop/dashboard.js";
import { isPage, type Read } from "./reads.js";

/** The name of a driver's package. */
export type Driver = "pg" | "postgres";

export interface ReaderOptions {
  readonly driver: Driver;
  readonly isViewer: boolean;
}

export interface Timing {
  /** The time until the first bytes of the page, or of the command's output. */
  readonly firstMs: number;
  /** Set if the page or command reported an error. */
  readonly failure: string | undefined;
}

export interface Reader {
  /** Once `signal` aborts, a command is killed. A page continues until its statement is ended. */
  read(read: Read, signal: AbortSignal): Promise<Timing>;
  close(): Promise<void>;
}

const inProject = (path: string): string =>
  fileURLToPath(new URL(`../../../${path}`, import.meta.url));

/**
 * Creates an app in `folder`, with a release or else a build of the source. It has only one driver,
 * because the command line prefers `pg` whenever that is installed.
 */
export async function installApp(folder: string, driver: Driver, release?: string): Promise<void> {
  const modules = join(folder, "node_modules");
  const library = join(modules, "drizzle-queue");
  mkdirSync(modules, { recursive: true });
  if (release === undefined) await buildPackage(library);
  else cpSync(inProject(`node_modules/drizzle-queue-${release}`), library, { recursive: true });
  const { dependencies } = JSON.parse(readFileSync(join(library, "package.json"), "utf8"));
  for (const name of [...Object.keys(dependencies), "drizzle-orm", "zod", driver])
    symlinkSync(inProject(`node_modules/${name}`), join(modules, name));
  writeFileSync(join(folder, "package.json"), JSON.stringify({ type: "module", private: true }));
  cpSync(inProject("tools/shop/app.ts"), join(folder, "app.ts"));
}

/** Opens one connection, which is kept, and returns a function that wraps it in a new `db`. */
function openClient(url: string, driver: Driver) {
  if (driver === "postgres") {
    const client = postgres(url, { max: 1, onnotice: () => undefined });
    return { createDb: () => drizzlePostgresJs(client), close: () => client.end({ timeout: 1 }) };
  }
  const pool = new pg.Pool({ connectionString: url, max: 1, idleTimeoutMillis: 0 });
  // A connection is ended when its page exceeds the time cap, which the page reports.
  pool.on("error", () => undefined);
  pool.on("connect", (client) => client.on("error", () => undefined));
  return { createDb: () => drizzlePg(pool), close: () => pool.end() };
}

export async function openReader(
  folder: string,
  url: string,
  { driver, isViewer }: ReaderOptions,
): Promise<Reader> {
  const dist = join(folder, "node_modules/drizzle-queue/dist");
  const { createDashboard }: typeof Dashboard = await import(
    pathToFileURL(join(dist, "dashboard/index.js")).href
  );
  const { createDb, close } = openClient(url, driver);
  const authorize = () => !isViewer || "read-only";
  return {
    read(read, signal) {
      const command = [join(dist, "cli/main.js"), ...read.input.split(" "), "--url", url];
      if (!isPage(read)) return runCommand(folder, command, signal);
      // A new dashboard and `db`, so that no round profits from a reading that another has cached.
      const dashboard = createDashboard({ ...DASHBOARD_OPTIONS, authorize, db: createDb() });
      return loadPage(dashboard, new URL(read.input, "http://localhost"), performance.now());
    },
    close,
  };
}

async function loadPage(
  dashboard: Dashboard.Dashboard,
  url: URL,
  startedMs: number,
): Promise<Timing> {
  const response = await dashboard(new Request(url));
  const location = response.headers.get("location");
  if (location !== null) return loadPage(dashboard, new URL(location, url), startedMs);
  let firstMs: number | undefined;
  for await (const _chunk of response.body ?? []) firstMs ??= performance.now() - startedMs;
  // A search that finds nothing has done its work.
  const isAnswer = response.ok || (response.status === 404 && url.searchParams.has("q"));
  return { firstMs: firstMs ?? 0, failure: isAnswer ? undefined : `status ${response.status}` };
}

async function runCommand(cwd: string, args: string[], signal: AbortSignal): Promise<Timing> {
  const startedMs = performance.now();
  // An empty environment, so that no variable selects other tables or loads tsx.
  const child = spawn(process.execPath, args, { cwd, env: {}, stdio: ["ignore", "pipe", "pipe"] });
  signal.addEventListener("abort", () => child.kill("SIGKILL"));
  let firstMs: number | undefined;
  let errors = "";
  child.stdout.on("data", () => (firstMs ??= performance.now() - startedMs));
  child.stderr.on("data", (text) => (errors += text));
  const [code] = await once(child, "close");
  // The code 1 means that the command found a problem, of which the shop has several.
  const isAnswer = code === 0 || (code === 1 && firstMs !== undefined);
  const failure = isAnswer ? undefined : `exit ${code}: ${errors.trim().split("\n").at(-1)}`;
  return { firstMs: firstMs ?? 0, failure };
}
