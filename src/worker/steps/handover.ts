interface Asked {
  readonly position: number;
  readonly go: () => void;
}

/**
 * Hands the values of steps to a handler in the order in which the steps have ended, in the first run as in all later
 * ones: so `Promise.race` has one winner for ever.
 */
export interface Handover {
  /** Begins to write the end of a step: those behind it wait until that is `written`. */
  writing(position: number): void;
  written(position: number): void;
  /** Resolves when it is the turn of this position among those that have been asked for. */
  turn(position: number): Promise<void>;
}

/** Creates the order of one run. */
export function createHandover(): Handover {
  const beingWritten = new Set<number>();
  let asked: Asked[] = [];
  let isAtWork = false;

  const next = (): Asked | undefined => {
    const first = asked.reduce<Asked | undefined>(
      (lowest, each) => (lowest === undefined || each.position < lowest.position ? each : lowest),
      undefined,
    );
    const isHeldUp = first !== undefined && [...beingWritten].some((at) => at < first.position);
    return isHeldUp ? undefined : first;
  };

  const work = async (): Promise<void> => {
    if (isAtWork) return;
    isAtWork = true;
    // Whatever the handler asks for at the same time is there by then, however deep its async functions are.
    await new Promise(setImmediate);
    for (let first = next(); first !== undefined; first = next()) {
      const given = first;
      asked = asked.filter((each) => each !== given);
      given.go();
      // What follows from one value comes before the next value. Where there is no other, nobody has to wait.
      if (asked.length > 0) await new Promise(setImmediate);
    }
    isAtWork = false;
  };

  return {
    writing: (position) => void beingWritten.add(position),
    written(position) {
      // Whoever has written it asks for it first, and only then is it the turn of those behind it.
      setImmediate(() => {
        beingWritten.delete(position);
        void work();
      });
    },
    turn: (position) =>
      new Promise((go) => {
        asked.push({ position, go });
        void work();
      }),
  };
}
