import { AsyncLocalStorage } from "node:async_hooks";
import { FailJob, QueueError } from "../../errors.js";
import { followed } from "../../instrumentation/emitter.js";
import type { QueueEvent } from "../../instrumentation/instrumentation.js";
import type { QueueWork } from "../../instrumentation/listener.js";
import { checkText } from "../../options/option-checks.js";
import type { EndedStep } from "../../queries/steps/load-steps.js";
import type { NewStep, WrittenStep } from "../../queries/steps/write-step.js";
import type { StepKind } from "../../tables/step-kinds.js";
import { monotonicMs } from "../../time/clock.js";
import type { Outcome } from "../attempt/outcome.js";
import { eventAttempt, type HeldJob, refuseWhenAborted } from "../hold/held-job.js";
import { createHandover } from "./handover.js";
import { idOf, KnownSteps, type KnownStepsParts, type WriteEnd } from "./known-steps.js";

export interface StepRunParts extends KnownStepsParts {
  /** Ends the run of a job that waits, or that is given back between two steps; its handler never goes on. */
  readonly leave: (held: HeldJob, outcome: Outcome) => void;
  readonly emit: ((event: QueueEvent) => void) | undefined;
  readonly follow?: ((work: QueueWork) => void) | undefined;
}

/** What comes of a step that is taken for the first time: its end; nothing if the job has to wait for it. */
export type Taken = Promise<EndedStep | undefined>;

/** So many steps and waits a job may have. */
const MOST_STEPS = 1_000;
const MAX_NAME_BYTES = 1_024;

/** Which function of a run is being called: a step inside of it would hold a slot while it waits. */
const within = new AsyncLocalStorage<{ readonly run: StepRun; readonly name: string }>();

const never = <T>(): Promise<T> => new Promise(() => {});

/**
 * One run of a handler, as far as its steps go.
 *
 * It ends without its handler's return once the handler does nothing but wait: when no step is at work, and the event
 * loop has turned twice. The promise of a wait then never settles, so neither `catch` nor `finally` runs. Nothing points
 * at such a promise any more, and it is collected with all that the handler holds.
 */
export class StepRun {
  readonly steps: KnownSteps;
  readonly #held: HeldJob;
  readonly #parts: StepRunParts;
  readonly #handover = createHandover();
  /** The waits that the handler is in. */
  readonly #waiting = new Map<string, (ended: EndedStep) => void>();
  /** The steps of this run. */
  readonly #names = new Set<string>();
  /** The steps that are at work, and how often these have changed. */
  readonly #work = new Set<Promise<unknown>>();
  #changes = 0;
  /** How many steps the job has, with those that are not written yet: many may begin at once. */
  #count: number | undefined;
  #isLeft = false;
  #isGivenBack = false;

  constructor(held: HeldJob, parts: StepRunParts) {
    this.#held = held;
    this.#parts = parts;
    this.steps = new KnownSteps(held, parts, this.#handover);
  }

  /**
   * Takes a step. If it has ended before, `take` is not called.
   *
   * @returns Its value as JSON, in the order in which the steps have ended. Never settles if the job has to wait for it.
   */
  async take(kind: StepKind, name: string, take: () => Taken): Promise<unknown> {
    if (this.#isOver(name)) return never();
    this.#check(kind, name);
    if (this.#held.abortReason !== undefined) return this.#giveBack();
    const id = idOf(kind, name);
    const ended = await this.#atWork(() => this.#endOf(id, take));
    if (ended !== undefined) return ended.value;
    return new Promise((resolve) => {
      this.#waiting.set(id, (late) => resolve(late.value));
    });
  }

  /** Calls a function of the app, in which no step may be taken. */
  inside<T>(name: string, call: () => T): T {
    return within.run({ run: this, name }, call);
  }

  /** Does the work of a step, which writes the step's end when it is done. */
  async end(name: string, work: (write: WriteEnd) => Promise<unknown>): Promise<EndedStep> {
    const startedAtMs = monotonicMs();
    const ended = await followed(
      this.#parts.follow,
      () => this.steps.end(name, work),
      (run) => ({ type: "step", ...eventAttempt(this.#held), step: name, run }),
    );
    const durationMs = Math.round(monotonicMs() - startedAtMs);
    this.#parts.emit?.({ type: "step.done", ...eventAttempt(this.#held), step: name, durationMs });
    return ended;
  }

  /**
   * The job waits for what was written.
   *
   * @param mayBeOver Whether that may have come before.
   */
  async wait(step: NewStep, written: WrittenStep, mayBeOver: boolean): Taken {
    this.steps.wait(step, written);
    if (mayBeOver) for (const ended of await this.steps.endWaits()) this.#tell(ended);
    return this.steps.ended(idOf(step.kind, step.name));
  }

  /**
   * Waits for the steps that are still at work when the handler has returned.
   *
   * @throws what ended the first of them that failed: a step that nobody awaits is not to be lost without a word.
   */
  async finish(): Promise<void> {
    while (this.#work.size > 0) await Promise.all(this.#work);
  }

  async #endOf(id: string, take: () => Taken): Taken {
    try {
      await this.steps.load();
      const ended = this.steps.ended(id) ?? (await this.#first(id, take));
      if (ended !== undefined) await this.#handover.turn(ended.position);
      return ended;
    } catch (error) {
      // A handler may take it once more.
      this.#names.delete(id);
      throw error;
    }
  }

  async #first(id: string, take: () => Taken): Taken {
    if (this.steps.isOpen(id)) return undefined;
    this.#count ??= this.steps.size;
    if (this.#count >= MOST_STEPS)
      throw new FailJob(
        `The job has taken ${MOST_STEPS} steps, which is the most that one may have.`,
      );
    this.#count += 1;
    try {
      return await take();
    } catch (error) {
      this.#count -= 1;
      throw error;
    }
  }

  /**
   * What a handler still does beside its waits, or after its end, comes too late: it is told, and gets no answer.
   *
   * @throws why the attempt was ended, if that was before the handler's own end: it goes on, and holds a slot until it ends.
   */
  #isOver(name: string): boolean {
    if (!this.#isLeft && this.#held.phase === "running") return false;
    if (!this.#isLeft) refuseWhenAborted(this.#held);
    this.#parts.emit?.({ type: "step.ignored", ...eventAttempt(this.#held), step: String(name) });
    return true;
  }

  #check(kind: StepKind, name: string): void {
    checkText("The name of a step", name, MAX_NAME_BYTES);
    const caller = within.getStore();
    if (caller?.run === this)
      throw misused(
        `Step "${name}" was taken inside of "${caller.name}". Take one after the other.`,
      );
    if (this.#held.commit !== "none")
      throw misused(`Step "${name}" was taken after commit had begun, which completes the job.`);
    const id = idOf(kind, name);
    if (this.#names.has(id))
      throw misused(
        `Two steps of this run are called "${name}". Give one of them another name, or { as }.`,
      );
    refuseWhenAborted(this.#held);
    this.#names.add(id);
  }

  /** Its worker stops: another one goes on from here, as after a wait. */
  #giveBack(): Promise<never> {
    this.#isGivenBack = true;
    this.#leaveWhenIdle();
    return never();
  }

  /** A wait is over that the handler is in. */
  #tell(ended: EndedStep): void {
    const id = idOf(ended.kind, ended.name);
    const tell = this.#waiting.get(id);
    if (tell === undefined) return;
    this.#waiting.delete(id);
    void this.#atWork(() => this.#handover.turn(ended.position)).then(() => tell(ended));
  }

  async #atWork<T>(work: () => Promise<T>): Promise<T> {
    const running = work();
    this.#work.add(running);
    try {
      return await running;
    } finally {
      this.#work.delete(running);
      this.#leaveWhenIdle();
    }
  }

  #leaveWhenIdle(): void {
    this.#changes += 1;
    const changes = this.#changes;
    const leave = (): void => {
      const waits = this.#waiting.size > 0 || this.#isGivenBack;
      if (this.#changes === changes && this.#work.size === 0 && waits) this.#leave();
    };
    if (this.#work.size === 0) setImmediate(() => setImmediate(leave));
  }

  #leave(): void {
    if (this.#isLeft) return;
    // Also where the attempt was ended meanwhile, and this outcome comes too late: the slot gets free.
    this.#isLeft = true;
    const dueInMs = Math.max(0, this.steps.dueMs - monotonicMs());
    this.#parts.leave(
      this.#held,
      this.#isGivenBack ? { kind: "release" } : { kind: "wait", dueInMs },
    );
  }
}

const misused = (message: string): QueueError => new QueueError("STEP_MISUSED", message);
