import { afterTest } from "./current-test.js";

/** A worker or a scheduler. */
interface Stoppable {
  stop(options?: { readonly gracePeriod: { readonly seconds: number } }): Promise<unknown>;
}

/**
 * Wraps `createWorker` or `createScheduler`, so that what a test creates is stopped when the test
 * ends.
 */
export function stoppedAfterTest<F extends (options: never) => Stoppable>(create: F): F {
  return ((options) => {
    const created = create(options);
    afterTest(() => created.stop({ gracePeriod: { seconds: 0 } }));
    return created;
  }) as F;
}
