/** Whitespace or a comment. */
const GAP = String.raw`(?:\s|--[^\n]*\n|/\*(?:(?!\*/)[^])*\*/)`;
const ROLLBACK = new RegExp(
  String.raw`^${GAP}*(?:rollback|abort)\b(?:${GAP}+(?:work|transaction)\b)?(${GAP}+to\b)?`,
  "i",
);

/** Returns what a statement rolls back, or undefined if it is not a rollback. */
export function parseRollback(text: unknown): "transaction" | "savepoint" | undefined {
  const match = typeof text === "string" ? ROLLBACK.exec(text) : null;
  if (match === null) return undefined;
  return match[1] === undefined ? "transaction" : "savepoint";
}
