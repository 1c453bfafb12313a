/** What one run of a handler has at work. The run does not end in the middle of it. */
export interface RunWork {
  /** @param counts Whether an error of this work is one that `ended` throws. */
  add<T>(work: () => Promise<T>, counts?: (error: unknown) => boolean): Promise<T>;
  /**
   * Waits until nothing is at work.
   *
   * @throws the first error meanwhile, after all the other work has ended.
   */
  ended(): Promise<void>;
  isIdle(): boolean;
  /** Calls `onIdle` if nothing is at work for the next two turns of the event loop. Each end of work does that too. */
  checkIdle(): void;
}

/** Creates it for one run. */
export function createRunWork(onIdle: () => void): RunWork {
  const atWork = new Set<Promise<unknown>>();
  const errors: unknown[] = [];
  let checks = 0;

  const checkIdle = (): void => {
    checks += 1;
    const check = checks;
    const tell = (): void => {
      if (checks === check && atWork.size === 0) onIdle();
    };
    if (atWork.size === 0) setImmediate(() => setImmediate(tell));
  };

  return {
    async add(work, counts) {
      const running = work();
      atWork.add(running);
      try {
        return await running;
      } catch (error) {
        if (counts?.(error) !== false) errors.push(error);
        throw error;
      } finally {
        atWork.delete(running);
        checkIdle();
      }
    },
    async ended() {
      const earlier = errors.length;
      while (atWork.size > 0) {
        await Promise.allSettled(atWork);
        // First the handler acts on what has just come: it may throw.
        await new Promise(setImmediate);
      }
      if (errors.length > earlier) throw errors[earlier];
    },
    isIdle: () => atWork.size === 0,
    checkIdle,
  };
}
