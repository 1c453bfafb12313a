/** Buffers a handler's log lines. Omits lines that a resumed handler logs a second time. */

import { type EventError, eventErrorWithStack } from "../../base/event-error.js";
import { formatError } from "../../base/log-format.js";
import { isObject } from "../../base/options.js";
import { withoutQueryParameters } from "../../base/query-parameters.js";
import { tryOrUndefined } from "../../base/safe-read.js";
import { sanitizeMessage, sanitizeString } from "../../base/sanitize-error.js";
import { readJson } from "../../db/statements/statement.js";
import type { LogLine } from "../../define/output.js";
import { stringifyBounded } from "./bounded-json.js";
import { keepNewestThatFit, rowsSinceCompaction } from "./compaction.js";
import type { StoredOutputRow } from "./sql.js";

const MAX_LOG_BYTES = 1024 * 1024;
/** Maximum characters in a log message, and in the JSON of its fields. */
const MAX_MESSAGE_LENGTH = 4_000;
const LOG_FULL_MESSAGE = "The log has reached its limit of 1 MiB. Further lines are left out.";

/**
 * The key for recognizing a log line that repeats when a handler runs again from the top. Ignores
 * the line's fields, which often contain a timestamp.
 */
const getDedupeKey = ({ level, message }: LogLine): string => `${level} ${message}`;

/** Lines that a step may have logged, even if they name none. A replay does not repeat those. */
const linesOfSteps = new WeakSet<LogLine>();

/** Returns whether the line is an expected repeat, and if so decrements its count. */
function consumeRepeat(repeats: Map<string, number>, line: LogLine): boolean {
  const isOutsideSteps = line.step === undefined && !linesOfSteps.has(line);
  const expected = isOutsideSteps ? repeats.get(getDedupeKey(line)) : 0;
  if (expected) repeats.set(getDedupeKey(line), expected - 1);
  return Boolean(expected);
}

export class LogBuffer {
  #pendingLines: LogLine[] = [];
  #totalBytes = 0;
  /**
   * A resumed handler runs from the top, and repeats what it logged outside steps. This counts, per
   * line, the repeats still to be suppressed.
   */
  readonly #repeatsToSkip = new Map<string, number>();
  /** Lines logged outside steps since a step last completed or the job was last suspended. */
  #linesSinceCheckpoint = 0;
  readonly #emit: ((line: LogLine) => void) | undefined;
  #pausedLines: LogLine[] | undefined;

  /** @param emit Receives each line that is not a repeat, even if the stored log is full. */
  constructor(emit: ((line: LogLine) => void) | undefined) {
    this.#emit = emit;
  }

  get hasUnsavedLines(): boolean {
    return this.#pendingLines.length > 0;
  }

  get #isFull(): boolean {
    return this.#totalBytes >= MAX_LOG_BYTES;
  }

  add(
    metadata: Pick<LogLine, "level" | "attempt" | "step">,
    args: readonly unknown[],
    mayBeInStep: boolean,
  ): void {
    if (this.#isFull && !this.#emit) return;
    const line = { at: new Date().toISOString(), ...metadata, ...parseLogArguments(args) };
    if (mayBeInStep) linesOfSteps.add(line);
    if (consumeRepeat(this.#repeatsToSkip, line)) return;
    this.#append(line);
    if (this.#pausedLines) this.#pausedLines.push(line);
    else this.#emit?.(line);
  }

  /** Delays emitting, because repeats cannot be recognized until the earlier runs are loaded. */
  pauseEmitting(): void {
    if (this.#emit) this.#pausedLines = [];
  }

  resumeEmitting(): void {
    const lines = this.#pausedLines;
    if (!lines) return;
    this.#pausedLines = undefined;
    const repeats = new Map(this.#repeatsToSkip);
    for (const line of lines) if (!consumeRepeat(repeats, line)) this.#emit?.(line);
  }

  /**
   * Marks the lines logged so far as final, so that they are not logged again when the handler runs
   * from the top. Called when a step completes or the job is suspended.
   *
   * @returns JSON for the output table's `notes` column, in which `passed` is the number of newly
   * marked lines. Null if there are none.
   */
  checkpoint(): string | null {
    const passed = this.#linesSinceCheckpoint;
    this.#linesSinceCheckpoint = 0;
    return passed === 0 ? null : JSON.stringify({ passed });
  }

  /** Loads the log of the job's previous runs, and removes buffered lines that only repeat it. */
  loadEarlierRuns(rows: readonly StoredOutputRow[]): void {
    const bufferedLines = this.#pendingLines.splice(0);
    // Only lines since the job's last requeue or `step.restart` count toward the log size limit.
    const sinceStart = rowsSinceCompaction(rows).filter(({ isBeforeStart }) => !isBeforeStart);
    this.#totalBytes = parseLines(sinceStart).reduce((sum, line) => sum + lineBytes(line), 0);
    this.#linesSinceCheckpoint = 0;
    const linesOutsideSteps: LogLine[] = [];
    for (const row of sinceStart) {
      for (const line of parseLines([row]))
        if (line.step === undefined) linesOutsideSteps.push(line);
      const passed = readJson<{ passed?: number }>(row.notes)?.passed;
      for (const key of passed ? linesOutsideSteps.splice(-passed).map(getDedupeKey) : [])
        this.#repeatsToSkip.set(key, (this.#repeatsToSkip.get(key) ?? 0) + 1);
    }
    this.resumeEmitting();
    for (const line of bufferedLines.filter((each) => !consumeRepeat(this.#repeatsToSkip, each)))
      this.#append(line);
  }

  /** Empties the buffer and returns its lines as JSON, or null if there are none. */
  take(): string | null {
    return this.hasUnsavedLines ? JSON.stringify(this.#pendingLines.splice(0)) : null;
  }

  #append(line: LogLine): void {
    if (this.#isFull) return;
    this.#pendingLines.push(line);
    this.#totalBytes += lineBytes(line);
    if (line.step === undefined) this.#linesSinceCheckpoint += 1;
    const { at, attempt, message } = line;
    if (this.#isFull && message !== LOG_FULL_MESSAGE)
      this.#pendingLines.push({ at, level: "warn", attempt, message: LOG_FULL_MESSAGE });
  }
}

/** Returns the most recent log lines, which survive compaction, as JSON. */
export const compactedLogJson = (rows: readonly StoredOutputRow[]): string =>
  JSON.stringify(keepNewestThatFit(parseLines(rows), lineBytes));

const parseLines = (rows: readonly StoredOutputRow[]): readonly LogLine[] =>
  rows.flatMap(({ log }) => readJson<LogLine[]>(log) ?? []);

const lineBytes = (line: LogLine): number => Buffer.byteLength(JSON.stringify(line));

type LogContent = Pick<LogLine, "message" | "fields" | "error">;

/** Accepts both `console` order (message, fields) and pino order (fields, message). */
function parseLogArguments([first, second]: readonly unknown[]): LogContent {
  const [text, rest] = typeof first === "string" ? [first, second] : [second, first];
  // The logged object may have a getter that throws.
  const { error, fields } = tryOrUndefined(() => extractError(rest)) ?? { fields: rest };
  const message = typeof text === "string" ? text : (error?.message ?? safeStringify(first));
  return {
    message: sanitizeMessage(message, MAX_MESSAGE_LENGTH),
    ...(fields != null && { fields: copyFields(fields) }),
    ...(error && { error: sanitizeString(formatError(error), MAX_MESSAGE_LENGTH) }),
  };
}

/** Separates the first `Error` value from the other log fields. */
function extractError(input: unknown): { readonly error?: EventError; readonly fields?: unknown } {
  if (input instanceof Error) return { error: eventErrorWithStack(input) };
  if (!isObject(input) || ArrayBuffer.isView(input)) return { fields: input };
  const entries = Object.entries(Array.isArray(input) ? input.slice(0, MAX_MESSAGE_LENGTH) : input);
  const at = entries.findIndex(([, value]) => value instanceof Error);
  if (at === -1) return { fields: input };
  const error = eventErrorWithStack(entries.splice(at, 1)[0]?.[1]);
  return { error, ...(entries.length > 0 && { fields: Object.fromEntries(entries) }) };
}

/**
 * Copies the fields, since the handler may mutate them. Oversized or non-object values are stored
 * as a string.
 */
function copyFields(fields: unknown): NonNullable<LogLine["fields"]> {
  const text = safeStringify(fields);
  const fits = text.length <= MAX_MESSAGE_LENGTH && text.startsWith("{");
  return fits ? JSON.parse(text) : { text: sanitizeString(text, MAX_MESSAGE_LENGTH) };
}

function safeStringify(value: unknown): string {
  try {
    return String(stringifyBounded(value, MAX_MESSAGE_LENGTH, toLoggable).text);
  } catch {
    return "(Not serializable as JSON; possibly circular.)";
  }
}

/** By default, `JSON.stringify` writes an Error, Map or Set as `{}`, and throws on a bigint. */
function toLoggable(value: unknown): unknown {
  if (typeof value === "string") return withoutQueryParameters(value);
  if (value instanceof Error) return eventErrorWithStack(value);
  if (value instanceof BigInt64Array || value instanceof BigUint64Array) return [...value];
  if (value instanceof Map || value instanceof Set) {
    const items: Iterator<unknown> = value[Symbol.iterator]();
    return Array.from(
      { length: Math.min(value.size, MAX_MESSAGE_LENGTH) },
      (): unknown => items.next().value,
    );
  }
  return typeof value === "bigint" ? String(value) : value;
}
