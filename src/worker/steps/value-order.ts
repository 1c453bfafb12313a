interface Asked {
  readonly position: number;
  readonly go: () => void;
}

/**
 * Gives a handler the values and errors of its steps in the order in which the steps have ended, in the first run as in
 * all later ones: so a race has one winner for ever.
 */
export interface ValueOrder {
  /** All that ends in this run comes behind this position, the last one of earlier runs. */
  beginAfter(position: number): void;
  /** Gives the first of so many positions for ends that are about to be written. Those behind it wait until that is `written`. */
  reserve(count: number): number;
  written(position: number): void;
  /** Gives the position of an error: the next one. So no step begins for a value that was still being written when the error came. */
  ofError(): number;
  /** Resolves when it is the turn of this position among those that have been asked for. An error goes before a value of its position. */
  turn(position: number, isError?: boolean): Promise<void>;
  /** The highest position whose turn has come in this run; 0: none. */
  lastGiven(): number;
}

/** Creates the order of one run. */
export function createValueOrder(): ValueOrder {
  const beingWritten = new Set<number>();
  let asked: Asked[] = [];
  let isAtWork = false;
  /** The highest position that was reserved, and the highest that no error may come before. */
  let reserved = 0;
  let passed = 0;
  let lastGiven = 0;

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
      lastGiven = Math.max(lastGiven, Math.ceil(given.position));
      passed = Math.max(passed, lastGiven);
      given.go();
      // What follows from one value comes before the next value. Where there is no other, nobody has to wait.
      if (asked.length > 0) await new Promise(setImmediate);
    }
    isAtWork = false;
  };

  return {
    beginAfter(position) {
      passed = position;
    },
    reserve(count) {
      const position = Math.max(reserved, passed) + 1;
      reserved = position + count - 1;
      beingWritten.add(position);
      return position;
    },
    written(position) {
      // Whoever has written it asks for it first, and only then is it the turn of those behind it.
      setImmediate(() => {
        beingWritten.delete(position);
        void work();
      });
    },
    lastGiven: () => lastGiven,
    ofError() {
      passed += 1;
      return passed;
    },
    turn: (position, isError = false) =>
      new Promise((go) => {
        asked.push({ position: isError ? position - 0.5 : position, go });
        void work();
      }),
  };
}
