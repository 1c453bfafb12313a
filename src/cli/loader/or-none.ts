/** Returns a list of what `find` returns, which is empty if it throws. */
export function orNone<T>(find: () => T): readonly T[] {
  try {
    return [find()];
  } catch {
    return [];
  }
}
