import { type Alarm, createRetryPause, monotonicMs } from "../base/time.js";

/** Work that a worker does beside its jobs. */
export interface Duty {
  /** Names it in `statement.errored`, and for `Duties.hurry`. */
  readonly name: string;
  /**
   * Does what is due. It is also called early, whenever somebody rings.
   *
   * @returns How long until it is due again, in milliseconds.
   * @throws if a statement errors. That is reported, and the next call follows after a pause.
   */
  run(): Promise<number>;
  /** Whether it was given work or was hurried, and is not done with that. What only its timer brings does not count. */
  hasWork(): boolean;
  /** Its next run is to do at once what it otherwise does by its timer. */
  hurry?(): void;
  /** The worker begins to stop. */
  stop?(): void;
  /** Writes what only this process knows, since the worker is about to rest or has stopped its jobs. */
  flush?(): Promise<void>;
}

/** Runs the duties of a worker. Each has a loop of its own, so none waits for another. */
export interface Duties {
  /** Adds a duty before the start. @returns A function that rings: the duty is run soon. */
  add(duty: Duty): () => void;
  start(): void;
  /** Whether a duty has work. One whose last run has errored does not count: its work is found in the database. */
  hasWork(): boolean;
  /** Hurries the duties of these names, or all. */
  hurry(names?: readonly string[]): void;
  flush(): Promise<void>;
  /** Tells the duties that the worker begins to stop. */
  stop(): void;
  /** Ends the loops. Resolves when the duties have flushed. */
  finish(): Promise<void>;
}

export interface DutiesOptions {
  readonly createAlarm: () => Alarm;
  readonly onError: (name: string, error: unknown, retryInMs: number) => void;
}

interface Loop {
  readonly duty: Duty;
  readonly alarm: Alarm;
  hasErrored: boolean;
  /** Resolves when the loop has ended. Undefined before the start. */
  ended?: Promise<void>;
}

export function createDuties({ createAlarm, onError }: DutiesOptions): Duties {
  const loops: Loop[] = [];
  let isFinishing = false;

  const run = async (loop: Loop): Promise<void> => {
    const pause = createRetryPause();
    while (!isFinishing) {
      // A ring does not shorten the pause after an error.
      let dueInMs = pause.untilMs() - monotonicMs();
      if (dueInMs <= 0)
        try {
          dueInMs = await loop.duty.run();
          loop.hasErrored = false;
          pause.succeeded();
        } catch (error) {
          loop.hasErrored = true;
          dueInMs = pause.errored();
          onError(loop.duty.name, error, dueInMs);
        }
      if (!isFinishing) await loop.alarm.sleep(dueInMs);
    }
  };

  const flush = async ({ duty }: Loop): Promise<void> =>
    duty.flush?.().catch((error: unknown) => onError(duty.name, error, 0));

  return {
    add(duty) {
      const alarm = createAlarm();
      loops.push({ duty, alarm, hasErrored: false });
      return alarm.ring;
    },
    start() {
      for (const loop of loops) loop.ended = run(loop);
    },
    hasWork: () => loops.some(({ duty, hasErrored }) => !hasErrored && duty.hasWork()),
    hurry(names) {
      for (const { duty, alarm } of loops) {
        if (duty.hurry === undefined || names?.includes(duty.name) === false) continue;
        duty.hurry();
        alarm.ring();
      }
    },
    flush: async () => void (await Promise.all(loops.map(flush))),
    stop() {
      for (const { duty } of loops) duty.stop?.();
    },
    async finish() {
      isFinishing = true;
      for (const { alarm } of loops) alarm.ring();
      // A duty with nothing to write is not waited for: a delete of old rows may take long.
      const writing = loops.filter(({ duty }) => duty.flush !== undefined);
      await Promise.all(writing.map(async (loop) => loop.ended?.then(() => flush(loop))));
    },
  };
}
