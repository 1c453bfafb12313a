/** What a contender's module makes for the benchmarks of functions that survive a crash. */
export interface StepsContender {
  /** Creates its tables, and runs functions and jobs from now on. */
  start(): Promise<void>;
  /** Runs one function of so many steps, one after the other; each gives a small value that is stored. */
  steps(count: number): Promise<void>;
  /** Runs so many jobs that the app has enqueued. Gives the milliseconds from the first start to the last. */
  jobs?(count: number): Promise<number>;
  /** Runs one function that enqueues so many jobs and waits for all their results. May give the same time. */
  fanOut?(count: number): Promise<number | undefined>;
  /** Sends a message to a function that waits for it. Gives the milliseconds from then on until that goes on. */
  message?(): Promise<number>;
  /** Lets a function wait for a job. Gives the milliseconds from the job's end on until the function goes on. */
  child?(): Promise<number>;
  stop(): Promise<void>;
}

export interface StepsOptions {
  readonly url: string;
  readonly concurrency: number;
}

/** What one process measures. */
export interface StepsTask extends StepsOptions {
  readonly call: Exclude<keyof StepsContender, "start" | "stop">;
  /** What it is called with: how many steps or jobs. */
  readonly size: number;
  /** How many calls are measured, one after the other. */
  readonly times: number;
}

/** What it answers. */
export interface StepsFigures {
  readonly elapsedMs: number;
  readonly serverCpuMs: number;
  readonly walBytes: number;
  /** What the calls gave. */
  readonly delaysMs: readonly number[];
}
