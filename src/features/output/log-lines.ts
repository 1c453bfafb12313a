/** The lines that one run adds to the log of its job. */
import { attemptEventError, clean } from "../../base/read-error.js";
import { readJson } from "../../db/statement.js";
import type { LogLine } from "../../define/output.js";
import { addedRows, endsRound, latestOf } from "./rounds.js";
import type { EarlierRow } from "./sql.js";

const MOST_BYTES = 1024 * 1024;
/** The most characters of a message, and of the JSON of its fields. */
const MOST_LENGTH = 4_000;
const FULL = "The log has reached its limit of 1 MiB. Further lines are left out.";

/** A line as a handler gives it, who may not keep to the types. */
type Given = Omit<LogLine, "at" | "fields"> & { readonly fields: object | undefined };

/** Fields are no part of it: they often hold a time, which differs in each replay. */
const likenessOf = ({ level, message }: LogLine): string => `${level} ${message}`;

export class LogLines {
  #new: LogLine[] = [];
  #bytes = 0;
  /** How often earlier runs have logged each line outside of steps, and this run has not yet. */
  readonly #expected = new Map<string, number>();

  get hasChanged(): boolean {
    return this.#new.length > 0;
  }

  get #isFull(): boolean {
    return this.#bytes >= MOST_BYTES;
  }

  add({ message, fields, ...rest }: Given): void {
    if (this.#isFull) return;
    const text = typeof message === "string" ? message : jsonOf(message);
    const at = new Date().toISOString();
    const more = fields == null ? undefined : { fields: fieldsOf(fields) };
    this.#keep({ at, ...rest, message: clean(text, MOST_LENGTH), ...more });
  }

  /**
   * Learns what earlier runs have logged. The lines that came meanwhile are judged again.
   *
   * @param isDurable Whether the job is known to take steps. The next attempt of a plain job logs all anew.
   */
  beginAfter(rows: readonly EarlierRow[], isDurable: boolean): void {
    const early = this.#new.splice(0);
    const added = addedRows(rows);
    const ofRound = added.slice(added.findLastIndex(endsRound) + 1);
    // A run that logs nothing notes no restart, and a requeue gives new room too.
    const sinceStart = linesOf(ofRound.filter(({ isBeforeStart }) => !isBeforeStart));
    this.#bytes = sinceStart.reduce((sum, line) => sum + bytesOf(line), 0);
    const lines = linesOf(ofRound);
    // A function whose first step has errored has no step yet, but its log may name one.
    const isReplay = isDurable || lines.some(({ step }) => step !== undefined);
    const replayed = isReplay ? lines : [];
    for (const likeness of replayed.filter(({ step }) => step === undefined).map(likenessOf))
      this.#expected.set(likeness, (this.#expected.get(likeness) ?? 0) + 1);
    for (const line of early) this.#keep(line);
  }

  /** Gives the new lines as JSON. Null if there are none. */
  take(): string | null {
    return this.hasChanged ? JSON.stringify(this.#new.splice(0)) : null;
  }

  #keep(line: LogLine): void {
    const expected = line.step === undefined ? this.#expected.get(likenessOf(line)) : 0;
    if (expected) return void this.#expected.set(likenessOf(line), expected - 1);
    if (this.#isFull) return;
    this.#new.push(line);
    this.#bytes += bytesOf(line);
    if (this.#isFull && line.message !== FULL)
      this.#new.push({ at: line.at, level: "warn", attempt: line.attempt, message: FULL });
  }
}

/** Gives the lines that stay of these rows, as JSON. */
export const latestLines = (rows: readonly EarlierRow[]): string =>
  JSON.stringify(latestOf(linesOf(rows), bytesOf));

const linesOf = (rows: readonly EarlierRow[]): readonly LogLine[] =>
  rows.flatMap(({ log }) => readJson<LogLine[]>(log) ?? []);

const bytesOf = (line: LogLine): number => Buffer.byteLength(JSON.stringify(line));

/** A copy, since the handler may change its object. What is too long or no object is kept as a text. */
function fieldsOf(given: object): NonNullable<LogLine["fields"]> {
  const text = jsonOf(given);
  const fits = text.length <= MOST_LENGTH && text.startsWith("{");
  return fits ? JSON.parse(text) : { text: clean(text, MOST_LENGTH) };
}

function jsonOf(value: unknown): string {
  try {
    return String(JSON.stringify(value, readable));
  } catch {
    return "(It has no JSON form. It may contain itself.)";
  }
}

/** JSON would write an error or a collection as `{}`, and refuse a bigint. */
function readable(_: string, value: unknown): unknown {
  if (value instanceof Error) return attemptEventError(value);
  if (value instanceof Map || value instanceof Set) return [...value];
  return typeof value === "bigint" ? String(value) : value;
}
