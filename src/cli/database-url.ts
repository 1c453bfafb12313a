/**
 * Resolves the connection URL and TLS mode from options, environment variables or a `.env` file.
 */
import { readFileSync, statSync } from "node:fs";
import process from "node:process";
import { serverMessage } from "../db/sql-errors.js";
import { UsageError } from "./command.js";

const POSTGRES_URL_PATTERN = /^postgres(ql)?:\/\//;
const CONNECTION_URL_HINT =
  "Set DATABASE_URL, or pass --url postgres://user:password@host:5432/name or --env .env";

/**
 * Resolves the connection URL. Explicit options override DATABASE_URL, since an operator may have
 * forgotten what the variable is set to.
 *
 * @throws {UsageError} If there is no valid URL. The message omits the value, which may contain a
 * password.
 */
export function resolveDatabaseUrl(url: string | undefined, env: string | undefined): string {
  if (url !== undefined) return normalizeUrl(url, "--url");
  const file = selectEnvFile(url, env);
  if (file === undefined) return normalizeUrl(process.env["DATABASE_URL"] ?? "", "DATABASE_URL");
  const variables = readEnvFile(file);
  applyTlsVariables(variables);
  const rawUrl = variables["DATABASE_URL"];
  const label = env === undefined ? "No database specified" : "--env";
  if (rawUrl === undefined) throw new UsageError(`${label}: ${missingUrlMessage(file, variables)}`);
  const reference = /\$\{(\w+)[^}]*\}|^\$(\w+)$/.exec(rawUrl);
  if (reference === null) return normalizeUrl(rawUrl, `DATABASE_URL in ${file}`);
  throw new UsageError(
    `DATABASE_URL in ${file} refers to the variable ${reference[1] ?? reference[2]}, but drizzle-queue does not expand variables. Write out the full URL, or set DATABASE_URL in your shell.`,
  );
}

/** Returns ".env" if it is a file. A Python virtual environment may have the same name. */
const findDefaultEnvFile = (): string | undefined =>
  statSync(".env", { throwIfNoEntry: false })?.isDirectory() === false ? ".env" : undefined;

/**
 * Returns the `--env` file, or `./.env` if nothing else names a database. An empty DATABASE_URL
 * stays an error: a script whose secret is missing must not change another database.
 */
export const selectEnvFile = (url?: string, env?: string): string | undefined =>
  env ?? ((url ?? process.env["DATABASE_URL"]) === undefined ? findDefaultEnvFile() : undefined);

/** Sets a file's variables. As with `node --env-file`, existing variables take precedence. */
export function loadEnvFile(file: string | undefined): void {
  if (file === undefined) return;
  for (const [name, value] of Object.entries(readEnvFile(file))) process.env[name] ??= value;
}

/** Runs `load` with the app's usual variables, and DATABASE_URL set to the CLI's database. */
export async function withAppEnvironment<T>(
  url: string | undefined,
  env: string | undefined,
  load: () => Promise<T>,
): Promise<T> {
  process.env["DATABASE_URL"] = resolveDatabaseUrl(url, env);
  const original = getDriverVariables();
  loadEnvFile(env ?? findDefaultEnvFile());
  const loaded = await load();
  // node-postgres rereads these for each connection, so a PGPORT from the file or from the app's
  // own dotenv call could redirect the CLI to another server when it reconnects.
  for (const [name] of getDriverVariables()) delete process.env[name];
  Object.assign(process.env, Object.fromEntries(original));
  return loaded;
}

const getDriverVariables = (): [string, string | undefined][] =>
  Object.entries(process.env).filter(([name]) => /^PG[A-Z]/.test(name));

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

function missingUrlMessage(file: string, variables: EnvVariables): string {
  const names = Object.keys(variables);
  const others = names.filter((name) => POSTGRES_URL_PATTERN.test(variables[name] ?? ""));
  const found = others.length === 0 ? "" : ` Found a connection URL in ${others.join(" and ")}.`;
  return `${file} does not set DATABASE_URL.${found} Add or uncomment a DATABASE_URL=… line, or pass --url.`;
}

type EnvVariables = Readonly<Record<string, string>>;

/**
 * Parses an env file as dotenv does. Node's built-in parser drops a variable that follows a
 * byte order mark, a whitespace-only line or an indented comment.
 *
 * @throws {UsageError} If the file cannot be read.
 */
function readEnvFile(file: string): EnvVariables {
  try {
    return parseEnvFile(readFileSync(file));
  } catch (error) {
    throw new UsageError(`Cannot read the env file ${file}: ${(error as Error).message}`);
  }
}

const SPACE_PATTERN = String.raw`[^\S\n]`;
const ENV_NAME_PATTERN = String.raw`^${SPACE_PATTERN}*(?:export${SPACE_PATTERN}+)?([\w.-]+)(?:${SPACE_PATTERN}*=|:${SPACE_PATTERN})${SPACE_PATTERN}*`;
/** A quoted value may span lines. Only a comment may follow its closing quote. */
const QUOTED_VALUE_PATTERN = String.raw`(["'\x60])((?:\\\2|(?!\2)[^])*)\2(?=${SPACE_PATTERN}*(?:#|$))`;
const UNQUOTED_VALUE_PATTERN = String.raw`([^#\n]*)`;
const ENV_ASSIGNMENT_PATTERN = new RegExp(
  `${ENV_NAME_PATTERN}(?:${QUOTED_VALUE_PATTERN}|${UNQUOTED_VALUE_PATTERN})`,
  "gm",
);

/** Parses the contents of a `.env` file. If a variable is repeated, the last value wins. */
export function parseEnvFile(bytes: Uint8Array): EnvVariables {
  const text = decodeFileContents(bytes).replace(/\r\n?/g, "\n");
  return Object.fromEntries(
    [...text.matchAll(ENV_ASSIGNMENT_PATTERN)].map(([, name = "", quote, quoted = "", bare]) => [
      name,
      bare?.trim() ?? (quote === '"' ? quoted.replaceAll("\\n", "\n") : quoted),
    ]),
  );
}

/**
 * Decodes a file as UTF-8 or as UTF-16, which Windows PowerShell writes. A byte order mark or a
 * zero in the first two bytes indicates UTF-16.
 */
function decodeFileContents(bytes: Uint8Array): string {
  const [first, second] = bytes;
  if (first === 0xff || second === 0) return new TextDecoder("utf-16le").decode(bytes);
  if (first === 0xfe || first === 0) return new TextDecoder("utf-16be").decode(bytes);
  return new TextDecoder().decode(bytes);
}

/**
 * The CLI's TLS mode:
 *
 * - undefined: use the settings in the URL.
 * - `try`: use TLS without verifying the certificate, and fall back to plaintext if the server
 *   rejects TLS.
 * - Any other string is an `sslmode` value, which each driver interprets in its own way.
 */
export type TlsMode = string | undefined;

/** Matches the environment variables that configure TLS in the drivers. */
const TLS_VARIABLE_PATTERN = /^PG(SSL|CHANNELBINDING$|REQUIREAUTH$)/;

/**
 * Copies TLS settings from the `.env` file into `process.env`, so the CLI connects as the app does.
 */
function applyTlsVariables(variables: EnvVariables): void {
  for (const [name, value] of Object.entries(variables))
    if (TLS_VARIABLE_PATTERN.test(name) && value) process.env[name] = value;
}

/** Rewrites postgres.js's `?ssl=require` to `?sslmode=require`, which both drivers understand. */
export const withStandardTlsMode = (url: string): string =>
  url.replace(/([?&])ssl=(?=allow|prefer|require|verify|disable)/, "$1sslmode=");

/**
 * Determines the TLS mode. The app and the CLI may use different drivers, so the environment
 * variables of both are honoured.
 *
 * If nothing is configured, the app may still enable TLS in code, so TLS is tried first, as in
 * psql.
 */
export function resolveTlsMode(url: string): TlsMode {
  if (/[?&]ssl\w*=[^&]/.test(url)) return undefined;
  const mode = process.env["PGSSLMODE"] || process.env["PGSSL"] || "try";
  return mode === "false" ? "disable" : mode;
}

/** Whether an error suggests that the server lacks TLS, or accepts this login only without it. */
export const isTlsRejection = (error: unknown): boolean =>
  serverMessage(error).includes("pg_hba.conf") ||
  /does not support SSL/.test(String((error as Error | undefined)?.cause ?? error));
