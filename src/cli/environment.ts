/** Chooses a command's database and the app's variables, from flags, the shell and env files. */
import process from "node:process";
import { UsageError } from "./command.js";
import { type EnvVariables, findEnvFiles, layerVariables, readEnvFile } from "./env-files.js";

/** The flags that choose the environment, and what the command does with it. */
export interface EnvironmentOptions {
  readonly url?: string | undefined;
  readonly env?: readonly string[] | undefined;
  /** If true, env files that disagree about the database cause a warning instead of an error. */
  readonly isReadOnly?: boolean;
  /** If true, the `--env` files may be meant for the app alone, and need not name a database. */
  readonly importsApp?: boolean;
}

const POSTGRES_URL_PATTERN = /^postgres(ql)?:\/\//;
const CONNECTION_URL_HINT =
  "Set DATABASE_URL, or pass --url postgres://user:password@host:5432/name or --env .env";

/** The `--env` files, or else the ones that Next.js would load. Later files win. */
export const selectEnvFiles = (env: readonly string[] | undefined): readonly string[] =>
  env ?? findEnvFiles(process.env["NODE_ENV"] || "development");

/**
 * Resolves the connection URL. Flags override DATABASE_URL, since an operator may have forgotten
 * what the variable is set to. An empty DATABASE_URL is an error: a script whose secret is missing
 * must not change another database.
 *
 * @throws {UsageError} If there is no valid URL. The message omits the value, which may contain a
 * password.
 */
export function resolveDatabaseUrl(options: EnvironmentOptions): string {
  const { url, env, importsApp } = options;
  if (url !== undefined) return normalizeUrl(url, "--url");
  const shellUrl = process.env["DATABASE_URL"];
  const yieldsToShell =
    env === undefined || (importsApp && !env.some((file) => "DATABASE_URL" in readEnvFile(file)));
  if (shellUrl !== undefined && yieldsToShell) return normalizeUrl(shellUrl, "DATABASE_URL");
  const files = selectEnvFiles(env);
  return files.length === 0 ? normalizeUrl("", "DATABASE_URL") : readUrlFromFiles(options, files);
}

function readUrlFromFiles(options: EnvironmentOptions, files: readonly string[]): string {
  const areFound = options.env === undefined;
  const layers = files.map(readEnvFile);
  const file = files[layers.findLastIndex((layer) => "DATABASE_URL" in layer)];
  const variables = layerVariables(layers);
  const label = areFound ? "No database specified" : "--env";
  if (file === undefined) throw new UsageError(`${label}: ${missingUrlMessage(files, variables)}`);
  checkFilesAgree(options, files, layers);
  applyTlsVariables(variables);
  const rawUrl = variables["DATABASE_URL"] ?? "";
  const reference = /\$\{(\w+)[^}]*\}|^\$(\w+)$/.exec(rawUrl);
  if (reference !== null)
    throw new UsageError(
      `DATABASE_URL in ${file} refers to the variable ${reference[1] ?? reference[2]}, which is not set. Set it, or write out the full URL.`,
    );
  const url = normalizeUrl(rawUrl, `DATABASE_URL in ${file}`);
  if (areFound && options.isReadOnly !== true)
    process.stderr.write(`Using ${describeDatabase(url)}, from ${file}.\n`);
  return url;
}

/**
 * Sets the variables that the app's modules expect. Those of the shell take precedence over the
 * files, except that flags choose the database. The app may name it in another variable than
 * DATABASE_URL.
 *
 * @throws {UsageError} If a file cannot be read, or the files disagree about the database.
 */
export function loadAppEnvironment(options: EnvironmentOptions): void {
  const files = selectEnvFiles(options.env);
  const layers = files.map(readEnvFile);
  const variables = layerVariables(layers);
  checkFilesAgree(options, files, layers);
  for (const [name, value] of Object.entries(variables)) {
    const namesDatabase = name === "DATABASE_URL" || POSTGRES_URL_PATTERN.test(value);
    if (namesDatabase && options.env !== undefined) process.env[name] = value;
    else process.env[name] ??= value;
  }
}

/** Runs `load` with the app's variables, and DATABASE_URL set to the CLI's own database. */
export async function withAppEnvironment<T>(
  url: string,
  env: readonly string[] | undefined,
  load: () => Promise<T>,
): Promise<T> {
  const original = getDriverVariables();
  process.env["DATABASE_URL"] = url;
  loadAppEnvironment({ env });
  // `--url` overrides the `--env` files.
  process.env["DATABASE_URL"] = url;
  const loaded = await load();
  // node-postgres rereads these for each connection, so a PGPORT from a file or from the app's
  // own dotenv call could redirect the CLI to another server when it reconnects.
  for (const [name] of getDriverVariables()) delete process.env[name];
  Object.assign(process.env, Object.fromEntries(original));
  return loaded;
}

const getDriverVariables = (): [string, string | undefined][] =>
  Object.entries(process.env).filter(([name]) => /^PG[A-Z]/.test(name));

/**
 * Tools differ in which files they read: drizzle-kit and dotenv ignore `.env.local`. So if two
 * files name different databases, only the operator knows which one is meant.
 */
function checkFilesAgree(
  { env, isReadOnly = false }: EnvironmentOptions,
  files: readonly string[],
  layers: readonly EnvVariables[],
): void {
  if (env !== undefined || "DATABASE_URL" in process.env) return;
  const steps = layers.map((_, index) => layerVariables(layers.slice(0, index + 1)));
  for (const name of Object.keys(steps.at(-1) ?? {})) {
    if (name in process.env) continue;
    const databases = steps.map((variables) => describeDatabase(variables[name]));
    const chosen = databases.at(-1);
    const other = databases.findLast((each) => each !== undefined && each !== chosen);
    if (chosen === undefined || other === undefined) continue;
    const loser = files[databases.indexOf(other)];
    const winner = files[databases.indexOf(chosen, databases.lastIndexOf(other))];
    const problem = `${loser} and ${winner} set ${name} to different databases: ${other} and ${chosen}.`;
    if (isReadOnly) return void process.stderr.write(`${problem} Using ${winner}.\n`);
    throw new UsageError(
      `${problem} Nothing was changed.\nName the files to use, of which the last wins: --env ${loser} --env ${winner}`,
    );
  }
}

/** Returns a URL's user, host, port and database. Some poolers route by the user's name. */
function describeDatabase(url = ""): string | undefined {
  if (!POSTGRES_URL_PATTERN.test(url)) return undefined;
  // `URL` rejects a list of hosts.
  if (!URL.canParse(url)) return /(?:.*@|\/\/)([^?]*)/.exec(url)?.[1];
  const { username, host, pathname } = new URL(url);
  return `${username && `${username}@`}${host.replace(/:5432$/, "")}${pathname}`;
}

/**
 * Trims, unquotes and validates a URL. `docker --env-file` and Windows `set` preserve quotes, and a
 * shell preserves the carriage returns of a Windows file.
 */
function normalizeUrl(rawUrl: string, source: string): string {
  const address = rawUrl.trim().replace(/^(["'])(.*)\1$/, "$2");
  if (POSTGRES_URL_PATTERN.test(address)) return address;
  if (/^["']postgres/.test(address))
    throw new UsageError(
      `${source} starts with a quote but does not end with one. Add the closing quote, or remove what follows it, such as a semicolon.`,
    );
  throw new UsageError(
    address === ""
      ? `No database specified. ${CONNECTION_URL_HINT}\n${source} is empty.`
      : `Invalid connection URL: ${source} does not start with postgres://. ${CONNECTION_URL_HINT}`,
  );
}

function missingUrlMessage(files: readonly string[], variables: EnvVariables): string {
  const names = Object.keys(variables);
  const others = names.filter((name) => POSTGRES_URL_PATTERN.test(variables[name] ?? ""));
  const found = others.length === 0 ? "" : ` Found a connection URL in ${others.join(" and ")}.`;
  const subject = `${files.join(" and ")} ${files.length === 1 ? "does" : "do"}`;
  return `${subject} not set DATABASE_URL.${found} Add or uncomment a DATABASE_URL=… line, or pass --url.`;
}

/** Matches the environment variables that configure TLS in the drivers. */
const TLS_VARIABLE_PATTERN = /^PG(SSL|CHANNELBINDING$|REQUIREAUTH$)/;

/**
 * Copies TLS settings from the env files into `process.env`, so the CLI connects as the app does.
 */
function applyTlsVariables(variables: EnvVariables): void {
  for (const [name, value] of Object.entries(variables))
    if (TLS_VARIABLE_PATTERN.test(name) && value) process.env[name] = value;
}
