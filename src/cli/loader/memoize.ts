/** Remembers a function's result for each value of its first argument. */
export function memoize<T, Rest extends unknown[]>(
  compute: (key: string, ...rest: Rest) => T,
): (key: string, ...rest: Rest) => T {
  const results = new Map<string, T>();
  return (key, ...rest) => {
    if (!results.has(key)) results.set(key, compute(key, ...rest));
    return results.get(key) as T;
  };
}
