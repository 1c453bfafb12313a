/**
 * Creates a function that begins each `run` when the one before has ended, or at once if none is under way.
 *
 * `run` must not wait for a later one: both would wait for ever.
 */
export function createOneAtATime(): <T>(run: () => Promise<T>) => Promise<T> {
  let last: Promise<unknown> | undefined;
  return (run) => {
    const ran = last === undefined ? run() : last.then(run);
    const end = (): void => {
      if (last === over) last = undefined;
    };
    const over = ran.then(end, end);
    last = over;
    return ran;
  };
}
