import { createOneAtATime } from "../../base/one-at-a-time.js";
import { monotonicMs } from "../../base/time.js";
import type { Executor } from "../../db/executor.js";
import { attemptError, type HeldJob } from "../../engine/hold/held-job.js";
import type { Attempt } from "../../row/fence.js";
import type { StepKind } from "../../row/steps.js";
import type {
  EndedStep,
  JobSteps,
  NewStep,
  RacedWait,
  StepChanges,
  WriteHints,
  WrittenStep,
} from "./sql.js";
import type { Interest, ValueOrder } from "./step-promises.js";
import { misused, resend, type UntilMendedParts, untilMended } from "./step-rules.js";
import { POSITIONS_OF_LOOK } from "./waits-sql.js";

/** The statements on steps, for one set of tables. */
export interface StepStatements {
  load(executor: Executor, attempt: Attempt): Promise<JobSteps | undefined>;
  findDeadlocked(executor: Executor, jobId: number): Promise<readonly string[]>;
  write(
    executor: Executor,
    attempt: Attempt,
    step: NewStep,
    hints?: WriteHints,
  ): Promise<WrittenStep | undefined>;
  change(executor: Executor, attempt: Attempt, changes: StepChanges): Promise<boolean>;
  endWaits(
    executor: Executor,
    attempt: Attempt,
    position: number,
  ): Promise<readonly EndedStep[] | undefined>;
}

export interface KnownStepsParts extends UntilMendedParts {
  /** The worker's own connection. */
  readonly connection: Executor;
  readonly statements: StepStatements;
  /** How large the values of a job's steps may be together, as JSON, in bytes. */
  readonly maxBytesOfJob: number;
}

/** Writes the end of a step: its value as JSON text, null for undefined. Without an executor over the worker's own connection. */
export type WriteEnd = (value: string | null, executor?: Executor) => Promise<void>;

/** A wait that is written, whether it is open, over or lost. */
interface Wait extends RacedWait {
  /** When it is due, on the local clock. */
  readonly dueMs: number;
}

/** Steps are known by kind and name. */
export const idOf = (kind: StepKind, name: string): string => `${kind} ${name}`;

/** Whether a row counts towards the limit of steps. */
const isCounted = ({ kind }: { readonly kind: StepKind }): boolean =>
  kind !== "error" && kind !== "retry";

const dueMsOf = (dueInMs: number | null): number =>
  dueInMs === null ? Number.POSITIVE_INFINITY : monotonicMs() + dueInMs;

/** What a run knows of its job's steps: all that is written, by earlier runs and by itself. */
export class KnownSteps {
  /** Whether a look has errored. It may have ended a wait, for which nobody would wake the job any more. */
  mayHaveMissed = false;
  /** How many steps and waits the job has, with those that have begun and are not written yet. */
  count = 0;
  /** How long the longest recorded step took, in any run, in milliseconds. */
  longestMs = 0;
  /** Whether this run has recorded the function of a step. */
  hasRecorded = false;
  readonly #held: HeldJob;
  readonly #parts: KnownStepsParts;
  readonly #order: ValueOrder;
  readonly #ended = new Map<string, EndedStep>();
  readonly #waits = new Map<string, Wait>();
  /** The waits that are neither over nor lost. */
  readonly #open = new Map<string, Wait>();
  /** The waits that have lost a race or count again, until that is written. */
  readonly #raced = new Map<string, Wait>();
  /** The names of the waits for children that wait for this job, by the ids of these waits. */
  readonly #deadlocked = new Map<string, string>();
  /** The highest position that the function had got when it took each step. */
  readonly #afterPositions = new Map<string, number>();
  /** A run sends one statement at a time, so that 1,000 steps at once hold up no claim and no renewal. */
  readonly #inTurn = createOneAtATime();
  /** The look at the waits that has not begun yet. */
  #nextLook: Promise<readonly string[]> | undefined;
  #isLooking = false;
  #loading: Promise<void> | undefined;
  /** Whether a step of this run is committed. */
  #hasWritten = false;
  #startId = 0;
  /** The bytes of the values that are written or on their way, by the names of their steps. */
  readonly #bytes = new Map<string, number>();
  #totalBytes = 0;

  constructor(held: HeldJob, parts: KnownStepsParts, order: ValueOrder) {
    this.#held = held;
    this.#parts = parts;
    this.#order = order;
  }

  /** Which start anew of the job this is; 0: none. */
  get startId(): number {
    return this.#startId;
  }

  /** When the first wait is due, on the local clock. */
  get dueMs(): number {
    return Math.min(...[...this.#open.values()].map(({ dueMs }) => dueMs));
  }

  /** Whether the time of a wait is over, and no look is under way. */
  get needsLook(): boolean {
    return !this.#isLooking && this.dueMs <= monotonicMs();
  }

  get awaitsMessage(): boolean {
    return [...this.#open.values()].some(({ kind }) => kind === "message");
  }

  /** Whether `change` has something to write by itself. */
  get hasRaced(): boolean {
    return this.#raced.size > 0;
  }

  /** Reads what is written, once. */
  load(): Promise<void> {
    this.#loading ??= this.#load();
    return this.#loading;
  }

  ended(id: string): EndedStep | undefined {
    return this.#ended.get(id);
  }

  /** Notes that the function takes a step. A requeue has to tell the steps that follow another from those beside it (ADR 0044). */
  noteTaken(id: string): void {
    this.#afterPositions.set(id, this.#order.lastGiven());
  }

  /** What `noteTaken` has noted. Pauses and errors belong to their step. */
  afterPositionOf(kind: StepKind, name: string): number | undefined {
    return this.#afterPositions.get(idOf(isCounted({ kind }) ? kind : "step", name));
  }

  hasWait(id: string): boolean {
    return this.#waits.has(id);
  }

  isLost(id: string): boolean {
    return this.#waits.get(id)?.isLost === true;
  }

  /** @throws {QueueError} `STEP_MISUSED` when this open wait could never end. */
  refuseDeadlock(id: string): void {
    const name = this.#deadlocked.get(id);
    if (name !== undefined)
      throw misused(
        `Step "${name}" waits for a job that waits for this one, so neither could ever go on. That happens after a requeue of jobs with crossed ordering keys. Requeue this job again once its children have run.`,
      );
  }

  /**
   * Counts a value that is about to be written towards those of the job.
   *
   * @throws {QueueError} `STEP_MISUSED` when they would be too large together.
   */
  countValue(name: string, text: string | null): void {
    const { maxBytesOfJob } = this.#parts;
    const bytes = Buffer.byteLength(text ?? "");
    if (bytes > 0 && this.#totalBytes + bytes > maxBytesOfJob)
      throw misused(
        `With the value of step "${name}", those of this job are larger than ${maxBytesOfJob} bytes in all. Store large values elsewhere and return references, or split the job.`,
      );
    this.#setBytes(name, bytes);
  }

  /**
   * Does the work of a step, which writes the step's end. That counts once `work` has resolved.
   *
   * @param look Called if the record shows that a wait has ended meanwhile. Such waits get the positions before the
   * step's, so the handler hears of them before it takes its next step.
   */
  async end(
    name: string,
    work: (write: WriteEnd) => Promise<unknown>,
    look: (position: number) => Promise<void>,
  ): Promise<EndedStep> {
    const kind = "step";
    const startedAtMs = monotonicMs();
    let position: number | undefined;
    let ofWaits: number | undefined;
    let hasNews = false;
    let ended: EndedStep | undefined;
    try {
      await work(async (value, executor) => {
        if (this.#open.size > 0) ofWaits ??= this.#order.reserve(POSITIONS_OF_LOOK);
        position ??= this.#order.reserve(1);
        const step: NewStep = { kind, name, position, value, tookMs: monotonicMs() - startedAtMs };
        // The value as it is stored: jsonb orders the keys of objects, and each run is to get the same.
        const { value: stored, ...written } = await (executor === undefined
          ? untilMended(this.#held, this.#parts, () => this.write(step))
          : this.write(step, executor));
        ended = { kind, name, position, ...(stored !== null && { value: JSON.parse(stored) }) };
        hasNews = written.hasNews;
      });
      this.#noteProgress();
      this.hasRecorded = true;
      this.longestMs = Math.max(this.longestMs, monotonicMs() - startedAtMs);
      if (hasNews && ofWaits !== undefined) await look(ofWaits);
    } catch (error) {
      this.#setBytes(name, 0);
      throw error;
    } finally {
      if (ofWaits !== undefined) this.#order.written(ofWaits);
      if (position !== undefined) this.#order.written(position);
    }
    if (ended === undefined) throw new TypeError(`Step "${name}" has not written its end.`);
    this.#ended.set(idOf(kind, name), ended);
    return ended;
  }

  /**
   * Writes a step. If the job turns out to be cancelled, its attempt is told to end.
   *
   * @param executor A transaction of the app. Over the worker's own connection, a statement without an answer is sent again.
   * @throws {AttemptError} `LEASE_LOST` when the attempt does not hold the job any more. In a transaction also when the
   * job is cancelled: that rolls it back.
   */
  async write(step: NewStep, executor?: Executor): Promise<WrittenStep> {
    const { connection, statements } = this.#parts;
    const row = { ...step, afterPosition: this.afterPositionOf(step.kind, step.name) };
    let sent = 0;
    const write = (over: Executor): Promise<WrittenStep | undefined> => {
      sent += 1;
      return statements.write(over, this.#held.job, row, {
        isNext: this.#hasWritten && sent === 1,
        isBesideWaits: step.position !== null && this.#open.size > 0,
      });
    };
    const written = await (executor === undefined
      ? this.#inTurn(() => resend(this.#held, () => write(connection)))
      : write(executor));
    if (written === undefined) throw this.#lost();
    if (written.isCancelled) this.#held.abort("JOB_CANCELLED", "it was cancelled.");
    if (written.isCancelled && executor !== undefined) this.#held.signal.throwIfAborted();
    return written;
  }

  /** The job waits for what was written from now on. The next pause of a step takes the row of its last one. */
  wait({ kind, name }: NewStep, { dueInMs }: WrittenStep): void {
    this.#noteProgress();
    const id = idOf(kind, name);
    const racesLost = this.#waits.get(id)?.racesLost ?? 0;
    const wait: Wait = { kind, name, dueMs: dueMsOf(dueInMs), racesLost, isLost: false };
    if (kind === "retry") this.drop(id);
    this.#waits.set(id, wait);
    // The look of another wait may have ended this one meanwhile.
    if (!this.#ended.has(id)) this.#open.set(id, wait);
  }

  /** Forgets a row that is deleted or written anew. */
  drop(id: string): void {
    for (const rows of [this.#ended, this.#waits, this.#open, this.#raced]) rows.delete(id);
  }

  /**
   * Notes that a wait has lost a race, or counts again. Each run decides the races of earlier runs once more, and these
   * must change nothing: the wait may have taken a message since. So its row counts the races that it has lost.
   *
   * @returns Whether that is news.
   */
  noteRaces(id: string, interest: Interest): boolean {
    const wait = this.#waits.get(id);
    if (wait === undefined) return false;
    const isNews =
      interest.losses > wait.racesLost ||
      (interest.losses === wait.racesLost && wait.isLost && !interest.isLost);
    if (isNews) this.setRaces(id, interest);
    return isNews;
  }

  /** Ends a wait as lost, or opens it again. It gives back what it had got. The next `change` or look writes that. */
  setRaces(id: string, { losses, isLost }: Pick<Interest, "losses" | "isLost">): void {
    const wait: Wait = { ...(this.#waits.get(id) as Wait), racesLost: losses, isLost };
    this.drop(id);
    this.#waits.set(id, wait);
    this.#raced.set(id, wait);
    if (!isLost) this.#open.set(id, wait);
  }

  /**
   * Closes the open sleeps and waits for messages that the handler is not in, since they are gone from its code.
   * Otherwise operators would be told that the job waits for them. Like the losers of a race, they open again if a later
   * run reaches them.
   *
   * A wait for children stays open, because that keeps their rows until their results are stored.
   */
  closeUnreached(reached: readonly string[]): void {
    const isReached = new Set(reached);
    for (const [id, { kind, racesLost }] of this.#open)
      if ((kind === "sleep" || kind === "message") && !isReached.has(id))
        this.setRaces(id, { losses: racesLost, isLost: true });
  }

  /**
   * Writes what became of raced waits, and further changes.
   *
   * @param more Asked when it is this statement's turn, since an earlier one may write the same. Its `onWritten` is
   * called before the next turn.
   */
  change(more: () => Omit<StepChanges, "raced"> & { onWritten?(): void }): Promise<void> {
    return this.#inTurn(async () => {
      const { onWritten, ...changes } = more();
      await this.#change(changes);
      onWritten?.();
    });
  }

  /**
   * Looks which waits are over, those of earlier runs too, and gives their ids.
   *
   * @param position The first of the positions that are reserved for them. Calls without one share a look that has not begun.
   */
  endWaits(position?: number): Promise<readonly string[]> {
    if (position !== undefined) return this.#inTurn(() => this.#look(position));
    const look = (): Promise<readonly string[]> => {
      this.#nextLook = undefined;
      // Also for waits that are committed while the statement is on its way.
      return this.#look(this.#order.reserve(POSITIONS_OF_LOOK));
    };
    this.#nextLook ??= Promise.resolve().then(() => this.#inTurn(look));
    return this.#nextLook;
  }

  async #change({ errors, forgotten }: Omit<StepChanges, "raced">): Promise<void> {
    const { connection, statements } = this.#parts;
    const raced = [...this.#raced];
    if (raced.length + errors.length + forgotten.length === 0) return;
    const changes: StepChanges = { errors, forgotten, raced: raced.map(([, wait]) => wait) };
    if (!(await resend(this.#held, () => statements.change(connection, this.#held.job, changes))))
      throw this.#lost();
    for (const [id, wait] of raced) if (this.#raced.get(id) === wait) this.#raced.delete(id);
  }

  async #look(position: number): Promise<readonly string[]> {
    const { connection, statements } = this.#parts;
    this.#isLooking = true;
    let ended: readonly EndedStep[] | undefined;
    try {
      if (this.hasRaced) await this.#change({ errors: [], forgotten: [] });
      ended = await resend(this.#held, () =>
        statements.endWaits(connection, this.#held.job, position),
      );
    } catch (error) {
      this.mayHaveMissed = true;
      throw error;
    } finally {
      this.#isLooking = false;
      this.#order.written(position);
    }
    if (ended === undefined) throw this.#lost();
    if (ended.length > 0) this.#noteProgress();
    // A wait that has lost meanwhile is about to give back its end.
    const over = ended.filter(({ kind, name }) => !this.#raced.has(idOf(kind, name)));
    return over.map((step) => {
      const id = idOf(step.kind, step.name);
      this.#open.delete(id);
      this.#ended.set(id, step);
      return id;
    });
  }

  /** They are measured at the load, since the handler may change the values that it gets. */
  #countStored(ended: readonly EndedStep[]): void {
    for (const { kind, name, value } of ended)
      if (kind === "step") this.#setBytes(name, Buffer.byteLength(JSON.stringify(value) ?? ""));
  }

  #setBytes(name: string, bytes: number): void {
    this.#totalBytes += bytes - (this.#bytes.get(name) ?? 0);
    this.#bytes.set(name, bytes);
  }

  #noteProgress(): void {
    this.#held.resetAttempts();
    this.#hasWritten = true;
  }

  async #load(): Promise<void> {
    this.#held.isDurable = true;
    this.#held.onDurable?.();
    const { connection, statements } = this.#parts;
    const steps = await resend(this.#held, () => statements.load(connection, this.#held.job));
    if (steps === undefined) throw this.#lost();
    const { ended, waits, startId } = steps;
    for (const step of ended) this.#ended.set(idOf(step.kind, step.name), step);
    this.#countStored(ended);
    for (const { kind, name, dueInMs, racesLost, state } of waits) {
      const wait: Wait = {
        kind,
        name,
        racesLost,
        dueMs: dueMsOf(dueInMs),
        isLost: state === "lost",
      };
      this.#waits.set(idOf(kind, name), wait);
      if (state === "open") this.#open.set(idOf(kind, name), wait);
    }
    this.count = [...ended, ...waits.filter(({ state }) => state !== "over")].filter(
      isCounted,
    ).length;
    this.#startId = startId;
    this.longestMs = steps.longestMs;
    this.#order.beginAfter(ended.at(-1)?.position ?? 0);
    if (this.#open.size > 0) await this.endWaits();
    if ([...this.#open.values()].some(({ kind }) => kind === "jobs")) await this.#findDeadlocks();
  }

  /**
   * The enqueue of a step has checked that its children do not wait for its job. A requeue may have changed that, and so
   * may the job's turn in its ordering key. After both the job runs, and comes here.
   */
  async #findDeadlocks(): Promise<void> {
    const { connection, statements } = this.#parts;
    const names = await resend(this.#held, () =>
      statements.findDeadlocked(connection, this.#held.job.id),
    );
    for (const name of names) this.#deadlocked.set(idOf("jobs", name), name);
  }

  #lost(): Error {
    return attemptError(
      this.#held,
      "LEASE_LOST",
      "another attempt may hold the job now; this step was not written.",
    );
  }
}
