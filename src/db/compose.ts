/** Statements that are composed of pieces, such as a settle and a claim, and the format of their answers. */
import type { Executor, Row, Value } from "./executor.js";
import { statementByShape } from "./statement.js";
import type { TableNames } from "./table-names.js";

/** A piece of a statement: common table expressions, and those of them whose rows are the answer. */
export interface Piece {
  /** Pieces of one name have the same text. */
  readonly name: string;
  readonly text: () => string;
  readonly results: () => readonly string[];
  readonly values: Readonly<Record<string, Value>>;
}

/**
 * Runs pieces as one statement. Each composition gets its query plan once per connection.
 *
 * @returns What its rows say, read when that is first asked for: of many jobs it takes milliseconds,
 *   and the next claim may leave before.
 */
export async function runPieces(
  executor: Executor,
  tables: TableNames,
  pieces: readonly Piece[],
): Promise<() => readonly Said[]> {
  const values = Object.assign({}, ...pieces.map((piece) => piece.values));
  const rows = await executor.run(COMPOSED(tables, pieces, values));
  let said: readonly Said[] | undefined;
  return () => (said ??= readSaid(rows));
}

const COMPOSED = statementByShape<readonly Piece[]>(
  (pieces) => pieces.map(({ name }) => name).join("_"),
  (pieces) => {
    const results = pieces.flatMap((piece) => piece.results());
    const answer = results.map((result) => `select said from ${result}`).join(" union all ");
    return `with ${pieces.map((piece) => piece.text()).join(", ")} ${answer}`;
  },
);

/**
 * What a row of a worker's statement says: its length as text, what it is about, and its values.
 *
 * These statements answer with one JSON text a row. A driver takes as long for each column as for
 * one text with all values: reading a claimed job took the worker 6 µs with columns, and takes 2.5
 * µs now.
 */
export type Said = readonly [length: number, about: string, ...values: unknown[]];

/** Separates two entries. The 0 is replaced by the length of the entry. */
const NEXT = "],[0,";

/**
 * Joins the texts of all rows of `part` into one row.
 *
 * The server and the driver also work for each row of an answer. With 800 jobs in one row, the
 * server took 5 % less time for a job, and the worker 15 % less. The text must stay below half a
 * billion characters, the limit of JavaScript.
 */
export const together = (part: string): string =>
  `select string_agg(said, '${NEXT}') as said from ${part}`;

/**
 * Reads the column `said`: the elements of one JSON array or, joined, of several. Joined entries
 * get their mean length.
 */
export function readSaid(rows: readonly Row[]): readonly Said[] {
  const read: Said[] = [];
  for (const row of rows) {
    const text = row["said"] as string | null;
    // There were no rows to join.
    if (text === null) continue;
    const all = JSON.parse(`[[0,${text}]]`) as [length: number, about: string][];
    const length = Math.round(text.length / all.length);
    for (const one of all) {
      one[0] = length;
      read.push(one);
    }
  }
  return read;
}
