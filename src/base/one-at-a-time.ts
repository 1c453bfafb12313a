/** Runs one function after the other, in the order of the calls. */
export type OneAtATime = <T>(run: () => Promise<T>) => Promise<T>;

/**
 * Creates a line of waiting functions. If the line is empty, `run` begins at once.
 *
 * `run` must not wait for another function in the same line: both would wait for ever.
 */
export function createOneAtATime(): OneAtATime {
  let last: Promise<unknown> | undefined;
  return (run) => {
    const ran = last === undefined ? run() : last.then(run);
    const over: Promise<unknown> = ran
      .catch(() => undefined)
      .finally(() => {
        if (last === over) last = undefined;
      });
    last = over;
    return ran;
  };
}
