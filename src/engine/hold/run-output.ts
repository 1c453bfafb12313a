/** What the engine and steps know of a run's output and log, and what a handler gets of them (ADR 0059). */
import type { Executor } from "../../db/executor.js";
import type { Log, Output } from "../../define/output.js";

/** One try of a step. A try that has timed out may go on writing beside the next one, so the name does not tell them apart. */
export interface TryOfStep {
  readonly name: string;
  hasFailed: boolean;
}

/** The output and the log of one run. `features/output/run-writer.ts` implements it. */
export interface RunOutput extends Output {
  log(level: keyof Log, given: readonly unknown[]): void;
  /**
   * Resolves when all that was written so far is stored.
   *
   * @throws the error of the database, or that the run is over, but only for a job that has an `output` schema.
   */
  stored(): Promise<void>;
  /** Stores the chunks that are not stored yet in a transaction of the app, which must not commit without them. */
  storeIn(executor: Executor): Promise<void>;
  /** Waits for the pipes that a try, or the handler outside of steps, has not awaited. */
  piped(of?: TryOfStep): Promise<void>;
  /** The record of a step is about to be written. */
  noteRecord(step: string): void;
  /** The function gets the value of a step, new or recorded. */
  noteValue(step: string): void;
  /** A try has errored, and was not recorded. Its chunks stay for now, since the error may fail the job. */
  noteError(step: string): void;
  /** Removes the chunks of a step's errored try, if there is one: the step is tried again. */
  discard(step: string): void;
  /** The handler has thrown, so the outcome decides whether the chunks of an errored step stay. */
  noteThrow(): void;
  /** The function has come to its end. */
  noteEnd(): void;
}

/** The `output` of a handler. Its functions work when they are taken out of it, and cost nothing until then. */
export class HandlerOutput implements Output {
  readonly #open: () => RunOutput;

  constructor(open: () => RunOutput) {
    this.#open = open;
  }

  get write(): Output["write"] {
    return (chunk) => this.#open().write(chunk);
  }

  get pipe(): Output["pipe"] {
    return (source) => this.#open().pipe(source);
  }
}

/** The `log` of a handler, made in the same way. */
export class HandlerLog implements Log {
  readonly #open: () => RunOutput;

  constructor(open: () => RunOutput) {
    this.#open = open;
  }

  get debug(): Log["debug"] {
    return this.#at("debug");
  }

  get info(): Log["info"] {
    return this.#at("info");
  }

  get warn(): Log["warn"] {
    return this.#at("warn");
  }

  get error(): Log["error"] {
    return this.#at("error");
  }

  #at(level: keyof Log): Log[keyof Log] {
    return (...given) => this.#open().log(level, given);
  }
}
