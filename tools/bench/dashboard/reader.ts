/** Loads pages, runs commands and makes calls with one version of the package, as an app has it. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import { fileURLToPath, pathToFileURL } from "node:url";
import { drizzle as drizzlePg, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { drizzle as drizzlePostgresJs } from "drizzle-orm/postgres-js";
import type * as Dashboard from "drizzle-queue/dashboard";
import pg from "pg";
import postgres from "postgres";
import { buildPackage } from "../../build/bundle.js";
import type * as ShopDashboard from "../../shop/dashboard.js";
import { exitedChildrenCpuMs } from "../cpu-time.js";
import type * as Calls from "./calls.js";
import type { JobOfScene } from "./scene.js";

/** The name of a driver's package. */
export type Driver = "pg" | "postgres";

export interface ReaderOptions {
  readonly driver: Driver;
  readonly isViewer: boolean;
}

export interface Timing {
  /** The time until the first bytes of the page or the command's output, or until a call returns. */
  readonly firstMs: number;
  /** Set if the page or command reported an error. */
  readonly failure: string | undefined;
}

export interface ProcessCost {
  /** The CPU time of Node, in this process or in the command's. */
  readonly processMs: number;
}

type IdOf = (job: JobOfScene) => number;

export interface Reader {
  /** Once `signal` aborts, a command is killed. A page continues until its statement is ended. */
  read(label: string, idOf: IdOf, signal: AbortSignal): Promise<Timing & ProcessCost>;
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
  const used = ["@vercel/nft", "drizzle-kit", "drizzle-orm", "zod", driver];
  for (const name of [...Object.keys(dependencies), ...used]) {
    mkdirSync(dirname(join(modules, name)), { recursive: true });
    symlinkSync(inProject(`node_modules/${name}`), join(modules, name));
  }
  const versions = Object.fromEntries(used.map((name) => [name, "*"]));
  const manifest = JSON.stringify({ type: "module", private: true, dependencies: versions });
  const files = { "package.json": manifest, "node_modules/shop/package.json": manifest };
  cpSync(inProject("tools/shop/app.ts"), join(folder, "app.ts"));
  // Inside node_modules, tsx does not resolve the package's name to the source.
  for (const path of ["shop/app.ts", "shop/dashboard.ts", "bench/dashboard/calls.ts"])
    cpSync(inProject(`tools/${path}`), join(modules, "shop", path));
  for (const [path, text] of Object.entries({ ...files, ...appFiles(driver) }))
    writeFileSync(join(folder, path), text);
}

/** What `init`, `build`, `worker` and `dev` need. The worker's queue has no jobs. */
const appFiles = (driver: Driver): Record<string, string> => ({
  "drizzle.config.ts": `export default { dialect: "postgresql", schema: "./schema.ts", dbCredentials: { url: process.env.DATABASE_URL } };`,
  "schema.ts": "export {};",
  "db.ts": `import { drizzle } from "drizzle-orm/${driver === "pg" ? "node-postgres" : "postgres-js"}";
export const db = drizzle(process.env.DATABASE_URL);`,
  "worker.ts": `import { createWorker } from "drizzle-queue/worker";
import { queue, schedules } from "./app.js";
import { db } from "./db.js";
const jobs = { handlers: { cleanUp() {} }, only: ["cleanUp"], queues: ["idle"] };
export const worker = createWorker({ queue, db, ...jobs, schedules, retention: { done: { days: 30 } } });`,
});

/** Opens one connection, which is kept, and returns a function that wraps it in a new `db`. */
function openClient(url: string, driver: Driver) {
  if (driver === "postgres") {
    const client = postgres(url, { max: 1, onnotice: () => undefined });
    // The calls use nothing in which the drivers' types differ.
    const createDb = () => drizzlePostgresJs(client) as unknown as NodePgDatabase;
    return { createDb, close: () => client.end({ timeout: 1 }) };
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
  const load = <T>(path: string): Promise<T> =>
    import(pathToFileURL(join(folder, "node_modules", path)).href);
  const { createDashboard } = await load<typeof Dashboard>("drizzle-queue/dist/dashboard/index.js");
  const { DASHBOARD_OPTIONS } = await load<typeof ShopDashboard>("shop/shop/dashboard.ts");
  const calls = await load<typeof Calls>("shop/bench/dashboard/calls.ts");
  const { createDb, close } = openClient(url, driver);
  await createDb().execute("select");
  const authorize = () => !isViewer || "read-only";
  // Each round gets a new dashboard and `db`, so that none profits from what another has cached.
  const perform = (label: string, idOf: IdOf, signal: AbortSignal): Promise<Timing> => {
    const call = calls.READING_CALLS[label] ?? calls.CHANGING_CALLS[label];
    if (call !== undefined) return timeCall(() => call(createDb(), idOf));
    const input = label.replace(/\{(.+?)\}/g, (_, job: JobOfScene) => String(idOf(job)));
    if (!input.startsWith("/")) return runCommand(folder, input.split(" "), url, signal);
    const dashboard = createDashboard({ ...DASHBOARD_OPTIONS, authorize, db: createDb() });
    return loadPage(dashboard, new URL(input, "http://localhost"), performance.now());
  };
  return {
    async read(label, idOf, signal) {
      const beforeMs = usedCpuMs();
      const timing = await perform(label, idOf, signal);
      return { ...timing, processMs: usedCpuMs() - beforeMs };
    },
    close,
  };
}

function usedCpuMs(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1_000 + exitedChildrenCpuMs(process.pid);
}

async function timeCall(call: () => Promise<unknown>): Promise<Timing> {
  const startedMs = performance.now();
  const failure = await call().then(() => undefined, String);
  return { firstMs: performance.now() - startedMs, failure };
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

async function runCommand(
  cwd: string,
  args: readonly string[],
  url: string,
  signal: AbortSignal,
): Promise<Timing> {
  const startedMs = performance.now();
  const main = join(cwd, "node_modules/drizzle-queue/dist/cli/main.js");
  // No other variable, so that none selects other tables or loads tsx.
  const child = spawn(process.execPath, [main, ...args], { cwd, env: { DATABASE_URL: url } });
  child.stdin.end();
  signal.addEventListener("abort", () => child.kill("SIGKILL"));
  let firstMs: number | undefined;
  let errors = "";
  child.stdout.on("data", () => (firstMs ??= performance.now() - startedMs));
  child.stderr.on("data", (text) => (errors += text));
  // A command that keeps running is stopped once it is ready.
  const ready = args[0] === "studio" ? /Press Ctrl-C/ : /Worker started/;
  for (const stream of [child.stdout, child.stderr])
    stream.on("data", (text) => {
      if (child.killed || !ready.test(String(text))) return;
      firstMs = performance.now() - startedMs;
      child.kill("SIGTERM");
    });
  const [code] = await once(child, "close");
  // The code 1 means that the command found a problem, of which the shop has several.
  const isAnswer = code === 0 || ((code === 1 || child.killed) && firstMs !== undefined);
  const failure = isAnswer ? undefined : `exit ${code}: ${errors.trim().split("\n").at(-1)}`;
  return { firstMs: firstMs ?? 0, failure };
}
