/**
 * Handles the rejections of promises that were passed by mistake, as in `commit(work())` or
 * `step("a", work())`. The call fails with its own error, and nothing else can await them.
 *
 * @param depth How many levels of lists and objects to search.
 */
export function ignoreRejections(value: unknown, depth: number): void {
  const ignore = (): void => {};
  // A step's own `then` would mark the step as awaited.
  if (value instanceof Promise) return void Promise.prototype.then.call(value, ignore, ignore);
  if (depth === 0 || typeof value !== "object" || value === null) return;
  const members =
    value instanceof Set || value instanceof Map ? value.values() : Object.values(value);
  for (const member of members) ignoreRejections(member, depth - 1);
}
