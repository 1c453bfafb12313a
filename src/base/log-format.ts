/** Formats events and handlers' log lines as text for the console. */

import type { EventError } from "./event-error.js";
import type { HandlerLogLine } from "./instrumentation.js";
import { toUnicodeEscapes } from "./unicode-escapes.js";

type Fields = Record<string, unknown>;

/** Control characters, line separators and bidirectional overrides. */
const UNPRINTABLE = /[\p{Cc}\u2028-\u202E\u2066-\u2069]/gu;

const escapeText = (text: string): string =>
  text.replaceAll(UNPRINTABLE, (character) =>
    character < " " ? JSON.stringify(character).slice(1, -1) : toUnicodeEscapes(character),
  );

const formatValue = (value: unknown): string =>
  typeof value === "string" && /^[^\s=]+$/.test(value) ? value : JSON.stringify(value);

const formatFields = (fields: Fields): readonly string[] =>
  Object.entries(fields)
    .filter(([, value]) => value !== undefined)
    .map(([key, value]) => `${key}=${formatValue(value)}`);

/** Only an error continues on further lines. They are indented, so none looks like an event. */
function joinLine(words: readonly string[], error: string | undefined): string {
  const trace = error?.split("\n").map(escapeText).join("\n  ");
  return [...words.map(escapeText), ...(trace ? [trace] : [])].join(" ");
}

/** Formats an error with its stack frames and causes. */
export function formatError({ name, message, stack, cause, errors = [] }: EventError): string {
  const nested = cause ? [cause, ...errors] : errors;
  const causes = nested.map((error) => `Caused by ${formatError(error)}`);
  return [`${name}: ${message}`, ...(stack ? [stack] : []), ...causes].join("\n");
}

/** Formats an event's fields, as in `report #7 attempt=1 durationMs=12`. */
export function formatEvent(fields: Fields & { readonly error?: EventError | undefined }): string {
  const { error, jobId, leaseVersion: _, ...shown } = fields;
  const job = jobId === undefined ? [] : [formatValue(shown["jobName"]), `#${formatValue(jobId)}`];
  if (jobId !== undefined) shown["jobName"] = shown["queue"] = undefined;
  for (const [key, value] of Object.entries(shown))
    shown[key] = typeof value === "number" ? Math.round(value) : (value ?? undefined);
  const details = formatFields({ ...shown, step: shown["step"] ?? error?.step, code: error?.code });
  return joinLine([...job, ...details], error && formatError(error));
}

/** Formats a handler's log line, as in `report #7 info: rendered pages=3`. */
export function formatLogLine(line: HandlerLogLine): string {
  const { jobName, jobId, step, level, message, fields = {}, error } = line;
  const source = formatEvent({ jobName, jobId, step });
  return joinLine([source, `${level}:`, message, ...formatFields(fields)], error);
}

/**
 * Makes the console print `text` in place of the fields. Code that intercepts the console still
 * receives the fields, and the text is never read as a format string.
 */
export const printAs = (fields: object, text: string): object =>
  Object.defineProperty(fields, Symbol.for("nodejs.util.inspect.custom"), { value: () => text });
