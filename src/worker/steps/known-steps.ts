import type { Executor } from "../../drizzle/executor.js";
import { isAnswered, isLockTimeout } from "../../drizzle/sql-errors.js";
import type { EndedStep, JobSteps } from "../../queries/steps/load-steps.js";
import type { NewStep, StepAttempt, WrittenStep } from "../../queries/steps/write-step.js";
import type { StepKind } from "../../tables/step-kinds.js";
import { jittered, monotonicMs } from "../../time/clock.js";
import { attemptError, type HeldJob, leaseEndMs } from "../hold/held-job.js";
import type { Handover } from "./handover.js";

/** The statements on steps, for one set of tables. */
export interface StepStatements {
  load(executor: Executor, jobId: number): Promise<JobSteps>;
  write(
    executor: Executor,
    attempt: StepAttempt,
    step: NewStep,
    isNext?: boolean,
  ): Promise<WrittenStep | undefined>;
  endWaits(
    executor: Executor,
    attempt: StepAttempt,
    position: number,
  ): Promise<readonly EndedStep[] | undefined>;
}

export interface KnownStepsParts {
  /** The worker's own connection. */
  readonly connection: Executor;
  readonly statements: StepStatements;
}

/** Writes the end of a step: its value as JSON text, null for undefined. Without an executor over the worker's own connection. */
export type WriteEnd = (value: string | null, executor?: Executor) => Promise<WrittenStep>;

/** How soon a statement without an answer is sent again, in milliseconds. */
const RESEND_MS = 100;
/** The longest pause where somebody has locked the row of the job. */
const LOCKED_MS = 2_500;

/** Steps are known by kind and name. */
export const idOf = (kind: StepKind, name: string): string => `${kind} ${name}`;

/** What a run knows of its job's steps: all that is written, by earlier runs and by itself. */
export class KnownSteps {
  readonly #held: HeldJob;
  readonly #parts: KnownStepsParts;
  readonly #handover: Handover;
  readonly #ended = new Map<string, EndedStep>();
  /** The waits that are not over, and when each is due on the local clock. */
  readonly #open = new Map<string, number>();
  #loading: Promise<void> | undefined;
  /** Whether a step of this run is committed. */
  #hasWritten = false;
  #startId = 0;
  #position = 0;

  constructor(held: HeldJob, parts: KnownStepsParts, handover: Handover) {
    this.#held = held;
    this.#parts = parts;
    this.#handover = handover;
  }

  /** Which start anew of the job this is; 0: none. */
  get startId(): number {
    return this.#startId;
  }

  get size(): number {
    return this.#ended.size + this.#open.size;
  }

  /** When the first wait is due, on the local clock. */
  get dueMs(): number {
    return Math.min(...this.#open.values());
  }

  /** Reads what is written, once. */
  load(): Promise<void> {
    this.#loading ??= this.#load();
    return this.#loading;
  }

  ended(id: string): EndedStep | undefined {
    return this.#ended.get(id);
  }

  isOpen(id: string): boolean {
    return this.#open.has(id);
  }

  /** Does the work of a step, which writes the step's end. That counts once `work` has resolved. */
  async end(name: string, work: (write: WriteEnd) => Promise<unknown>): Promise<EndedStep> {
    const kind = "step";
    let position: number | undefined;
    let ended: EndedStep | undefined;
    try {
      await work(async (value, executor) => {
        position ??= this.#reserve(1);
        ended = { kind, name, position, ...(value !== null && { value: JSON.parse(value) }) };
        return this.write({ kind, name, position, value }, executor);
      });
    } finally {
      if (position !== undefined) this.#handover.written(position);
    }
    if (ended === undefined) throw new TypeError(`Step "${name}" has not written its end.`);
    this.#progress();
    this.#ended.set(idOf(kind, name), ended);
    return ended;
  }

  /**
   * Writes a step.
   *
   * @param executor A transaction of the app. Over the worker's own connection, a statement without an answer is sent again.
   * @throws {AttemptError} `LEASE_LOST` when the attempt does not hold the job any more.
   */
  async write(step: NewStep, executor?: Executor): Promise<WrittenStep> {
    const { connection, statements } = this.#parts;
    const written = await (executor === undefined
      ? this.#resent(() => statements.write(connection, this.#attempt, step, this.#hasWritten))
      : statements.write(executor, this.#attempt, step, this.#hasWritten));
    if (written === undefined) throw this.#lost();
    return written;
  }

  /** The job waits for what was written from now on. */
  wait({ kind, name }: NewStep, { dueInMs }: WrittenStep): void {
    this.#progress();
    this.#open.set(
      idOf(kind, name),
      dueInMs === null ? Number.POSITIVE_INFINITY : monotonicMs() + dueInMs,
    );
  }

  /** Looks which waits are over, those of earlier runs too. */
  async endWaits(): Promise<readonly EndedStep[]> {
    const { connection, statements } = this.#parts;
    const position = this.#reserve(this.#open.size);
    let ended: readonly EndedStep[] | undefined;
    try {
      ended = await this.#resent(() => statements.endWaits(connection, this.#attempt, position));
    } finally {
      this.#handover.written(position);
    }
    if (ended === undefined) throw this.#lost();
    if (ended.length > 0) this.#progress();
    for (const step of ended) {
      const id = idOf(step.kind, step.name);
      this.#open.delete(id);
      this.#ended.set(id, step);
    }
    return ended;
  }

  #progress(): void {
    this.#held.resetAttempts();
    this.#hasWritten = true;
  }

  get #attempt(): StepAttempt {
    const { id, leaseVersion } = this.#held.job;
    return { jobId: id, leaseVersion };
  }

  async #load(): Promise<void> {
    const { connection, statements } = this.#parts;
    const { ended, open, startId } = await this.#resent(() =>
      statements.load(connection, this.#held.job.id),
    );
    const nowMs = monotonicMs();
    for (const step of ended) this.#ended.set(idOf(step.kind, step.name), step);
    for (const { kind, name, dueInMs } of open)
      this.#open.set(
        idOf(kind, name),
        dueInMs === null ? Number.POSITIVE_INFINITY : nowMs + dueInMs,
      );
    this.#startId = startId;
    this.#position = Math.max(0, ...ended.map(({ position }) => position));
    if (open.length > 0) await this.endWaits();
  }

  #reserve(count: number): number {
    const position = this.#position + 1;
    this.#position += count;
    this.#handover.writing(position);
    return position;
  }

  #lost(): Error {
    return attemptError(
      this.#held,
      "LEASE_LOST",
      "another attempt may hold the job now; this step was not written.",
    );
  }

  /**
   * Sends a statement that may be sent twice, until there is an answer or the lease has run out. That somebody
   * has locked the row of the job is no answer: what the step has done must not be done again for it.
   */
  async #resent<T>(send: () => Promise<T>): Promise<T> {
    for (let pauseMs = RESEND_MS; ; ) {
      try {
        return await send();
      } catch (error) {
        const isFinal = isAnswered(error) && !isLockTimeout(error);
        if (isFinal || monotonicMs() >= leaseEndMs(this.#held)) throw error;
        // Each try keeps the worker's connection waiting for the lock.
        if (isAnswered(error)) pauseMs = Math.min(LOCKED_MS, pauseMs * 5);
        await new Promise((resolve) => setTimeout(resolve, jittered(pauseMs)));
      }
    }
  }
}
