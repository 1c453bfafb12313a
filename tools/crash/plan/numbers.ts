/** The number of the job that a parent enqueues in its commit. */
export const childOf = (no: number): number => no + 10_000_000;

/** The number of the job that follows one that has failed. */
export const echoOf = (no: number): number => no + 20_000_000;

/** The number of a job that a step has enqueued: one of the ten of its parent. */
export const leafOf = (no: number, place: number): number => 100_000_000 + no * 10 + place;

/** How many tries the step "fetch" has. */
export const FETCH_TRIES = 2;

/** How many words the step "stream" counts if nothing aborts it. */
export const STREAM_WORDS = 20;

/** The chunks that one try of a step writes. */
export const wordsOf = (step: string, mark: string): readonly string[] =>
  Array.from({ length: 6 }, (_, nth) => `${step} ${mark} ${nth}`);
