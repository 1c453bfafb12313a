/** Formats untrusted strings, tags and commands for the dashboard and the command line. */
import type { TableNames } from "../../db/table-names.js";
import { formatDuration, shellQuote } from "../../feature-admin/format.js";
import type { StoredJob } from "../../row/read.js";

/** Formats a duration, with sub-second precision if it is short: "450 ms", "1.2 s", "5 min". */
export function formatPreciseDuration(ms: number): string {
  if (Math.round(ms) < 1_000) return `${Math.round(ms)} ms`;
  return ms < 10_000 ? `${(ms / 1_000).toFixed(1)} s` : formatDuration(ms);
}

/**
 * Characters that can corrupt the display of surrounding text: control characters other than tabs
 * and line breaks, and bidirectional controls such as U+202E and U+2066.
 */
const UNSAFE_CHARACTERS = /[^\P{Cc}\t\n\r]|[\u061C\u200E\u200F\u2028-\u202E\u2066-\u2069]/gu;

/** Replaces control characters, including bidirectional controls, with U+FFFD. */
export const sanitizeText = (text: string): string => text.replaceAll(UNSAFE_CHARACTERS, "\uFFFD");

/** Formats each tag as `name=value`, such as "tenant=acme". */
export const formatTags = (tags: StoredJob["tags"]): readonly string[] =>
  Object.entries(tags).map(([name, value]) => `${name}=${value}`);

/** The start of a command line that acts on these tables. */
export const formatCommand = (name: string, { schema, prefix }: TableNames): string =>
  schema === "public" && prefix === "queue_"
    ? `npx drizzle-queue ${name}`
    : `npx drizzle-queue ${name} --schema ${shellQuote(schema)} --prefix ${shellQuote(prefix)}`;

/**
 * Strips the method name from an error message, for CLI and dashboard users: "countJobs(): limit
 * must be …" becomes "limit must be …".
 */
export const userFacingMessage = ({ message }: Error): string => message.replace(/^\w+\(\): /, "");
