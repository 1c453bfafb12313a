/** How far a job has come, as its handler reports it. */
export interface Progress {
  /** How much is done, in any unit: 0 or more. */
  readonly done?: number | undefined;
  /** How much there is to do, in the same unit: 0 or more. */
  readonly of?: number | undefined;
  /** What it is doing, for people to read. Cut after 200 characters. */
  readonly note?: string | undefined;
}

/** The same as it is stored in the job's row. */
export interface StoredProgress extends Progress {
  /** The lease version of the attempt that has reported it. */
  readonly run: number;
  /** True if a durable function has reported it. Then it also counts in later runs, until the next report. */
  readonly isDurable?: true;
}
