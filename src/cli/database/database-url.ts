/** Validates, describes and compares connection URLs. No result or message has the password. */
import { UsageError } from "../usage-error.js";

export const CONNECTION_URL_HINT =
  "Set DATABASE_URL, or pass --url postgres://user:password@host:5432/name or --env .env";

/**
 * `docker --env-file` and Windows `set` preserve quotes, and a shell preserves the carriage returns
 * of a Windows file.
 */
const unquote = (value: string): string => value.trim().replace(/^(["'])(.*)\1$/, "$2");

export const isPostgresUrl = (value: string): boolean => /^postgres(ql)?:\/\//.test(unquote(value));

/** @throws {UsageError} Unless the value is a connection URL. */
export function normalizeUrl(rawUrl: string, source: string): string {
  const address = unquote(rawUrl);
  if (isPostgresUrl(rawUrl)) return address;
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

/** `URL` rejects a list of hosts, and takes parts of an unescaped password for the port or path. */
const ADDRESS_PATTERN = /^\w+:\/\/(?:([^:/?#]*)(?::[^/?#]*)?@)?([^/?#@]*)(\/[^?#@]*)?(?:\?[^@]*)?$/;
/** Anywhere else after the host, an `@` may be the end of an unescaped password. */
const FREE_TEXT_PATTERN = /(?<=\?|\?.*&)(user|password|application_name|options|ssl\w+)=[^&]*/g;

export function parseAddress(url: string): Readonly<Record<"user" | "host" | "path", string>> {
  const [, user = "", host = "a malformed URL", path = ""] =
    ADDRESS_PATTERN.exec(unquote(url).replaceAll(FREE_TEXT_PATTERN, "")) ?? [];
  const socket = /[?&]host=([^&@]+)(?:&|$)/.exec(url)?.[1];
  return { user, host: (socket ?? host).replace(/:5432$/, ""), path };
}

/** Returns a URL's user, host, port and database. Some poolers route by the user's name. */
export function describeDatabase(url: string): string {
  const { user, host, path } = parseAddress(url);
  return `${user && `${user}@`}${host}${path}`;
}

/** Ignores the role, and whether a URL leads through the pooler of Neon, Vercel or Supabase. */
export const isSameDatabase = (one: string, other: string): boolean =>
  identify(one) === identify(other);

function identify(url: string): string {
  const { user, host, path } = parseAddress(url);
  // A shared pooler finds the project or branch after a dot in the user's name.
  const [, tenant = ""] = user.split(".");
  const server = host.replace("-pooler.", ".").replace("127.0.0.1", "localhost");
  const project = host.includes(".pooler.supabase.")
    ? tenant
    : /^db\.(\w+)\.supabase\./.exec(host)?.[1];
  return `${project ?? `${tenant}@${server}`}/${path.slice(1) || user}`;
}
