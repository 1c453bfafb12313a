/**
 * Sorts the keys in a JSON text as `jsonb` does: short keys first, and keys of the same length by
 * their bytes.
 */
export function inJsonbOrder(text: string): string {
  return JSON.stringify(JSON.parse(text, (_, value: unknown) => ordered(value)));
}

function ordered(value: unknown): unknown {
  if (typeof value !== "object" || value === null || Array.isArray(value)) return value;
  const entries = Object.entries(value).map(([key, of]) => ({ key: Buffer.from(key), of }));
  entries.sort((a, b) => a.key.length - b.key.length || Buffer.compare(a.key, b.key));
  return Object.fromEntries(entries.map(({ key, of }) => [key.toString(), of]));
}

/** The size of a value as `jsonb` prints it, with a space after each comma and colon. */
export const jsonbBytes = (value: unknown): number =>
  Buffer.byteLength(JSON.stringify(value)) + spacesIn(value);

function spacesIn(value: unknown): number {
  if (typeof value !== "object" || value === null) return 0;
  const parts: readonly unknown[] = Object.values(value);
  const own = Math.max(0, parts.length * (Array.isArray(value) ? 1 : 2) - 1);
  return parts.reduce<number>((sum, part) => sum + spacesIn(part), own);
}
