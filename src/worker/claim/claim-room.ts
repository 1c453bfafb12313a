/** The room that a worker has for jobs, beside what claims under way have reserved. */
export interface ClaimRoom {
  /** Slots without a job. */
  readonly free: number;
  /** Jobs that may be prefetched beyond the slots. */
  readonly prefetch: number;
  /** If jobs may be prefetched only to fill handler batches: how many the handler of each name takes at once. */
  readonly batchSizes?: ReadonlyMap<string, number> | undefined;
  /** If the worker has batch handlers: the room for the jobs that fill handler batches, and the room for any jobs. */
  readonly choices?: Readonly<Record<"forBatches" | "forAny", ClaimRoom>> | undefined;
  /** Whether a suspected crasher is held that has not run for long yet. */
  readonly holdsSuspectedCrasher: boolean;
}

/** The room of a worker that takes no jobs. */
export const NO_ROOM: ClaimRoom = { free: 0, prefetch: 0, holdsSuspectedCrasher: false };
