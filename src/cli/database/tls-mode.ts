/** Decides whether and how the CLI uses TLS. */
import process from "node:process";
import { serverMessage } from "../../db/errors/sql-errors.js";

/**
 * The CLI's TLS mode:
 *
 * - undefined: use the settings in the URL.
 * - `try`: use TLS without verifying the certificate, and fall back to plaintext if the server
 *   rejects TLS.
 * - Any other string is an `sslmode` value, which each driver interprets in its own way.
 */
export type TlsMode = string | undefined;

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
