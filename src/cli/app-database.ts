/** Finds out which database the app's own `db` connects to, without connecting. */
import { spawnSync } from "node:child_process";
import process from "node:process";
import { getClient } from "../db/destination.js";

/** Tells a child, which runs the same command line, to report the database of this worker file. */
export const REPORT_VARIABLE = "DRIZZLE_QUEUE_REPORT_DATABASE";
const IMPORT_TIMEOUT_MS = 30_000;

/**
 * Imports the app in a child process, so that its output, timers and errors cannot affect the
 * command. Returns undefined if that fails.
 */
export function askAppForUrl(file: string, shell: NodeJS.ProcessEnv): string | undefined {
  const { stdout } = spawnSync(process.execPath, [...process.execArgv, ...process.argv.slice(1)], {
    env: { ...shell, [REPORT_VARIABLE]: file },
    stdio: ["ignore", "pipe", "ignore"],
    encoding: "utf8",
    timeout: IMPORT_TIMEOUT_MS,
    killSignal: "SIGKILL",
  });
  return new RegExp(`^${REPORT_VARIABLE}=(.+)`, "m").exec(stdout)?.[1];
}

export const reportUrlAndExit = (db: object): Promise<never> =>
  new Promise(() => {
    process.stdout.write(`\n${REPORT_VARIABLE}=${getAppUrl(db) ?? ""}\n`, () => process.exit(0));
  });

/** postgres.js has `pass`, and lists of hosts and ports. */
type DriverOptions = Readonly<
  Partial<Record<"host" | "port" | "user" | "password" | "pass" | "database", unknown>>
>;

interface DriverClient {
  readonly options?: DriverOptions & { readonly connectionString?: string };
  /** Set by `drizzle-orm/postgres`. */
  readonly cfg?: DriverOptions;
  /** A node-postgres pool leaves it to its clients to apply defaults and variables. */
  readonly Client?: new (
    options: unknown,
  ) => DriverClient;
  readonly connectionParameters?: DriverOptions;
}

/** Returns undefined if the driver does not tell, as with PGlite. */
export function getAppUrl(db: object): string | undefined {
  const client: DriverClient = Object(getClient(Reflect.get(db, "$primary") ?? db));
  const { options, cfg, Client } = client;
  if (options?.connectionString) return options.connectionString;
  const { connectionParameters } = Client && options ? new Client(options) : client;
  return formatUrl(connectionParameters ?? cfg ?? options ?? {});
}

function formatUrl(options: DriverOptions): string | undefined {
  const { host, port, user, pass, password = pass, database } = options;
  const encode = (part: unknown): string =>
    typeof part === "string" ? encodeURIComponent(part) : "";
  if (!host || !database) return undefined;
  const servers = [host].flat().map((name, index) => {
    const address = typeof name === "string" && name.includes(":") ? `[${name}]` : encode(name);
    return `${address}:${Number([port].flat()[index] ?? 5432)}`;
  });
  return `postgres://${encode(user)}:${encode(password)}@${servers.join()}/${encode(database)}`;
}
