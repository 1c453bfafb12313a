/** Notices when the copy of a step's error would send the handler down another branch (ADR 0047). */
import process from "node:process";
import type { ErrorRecord } from "./error-record.js";

type NextHandlerAction = "nothing yet" | "called a step" | "awaited other things";

export class BranchGuard {
  readonly #calledStepIds = new Set<string>();
  /** What the handler did next, after it used a part of a copy that may differ from the original. */
  readonly #actionAfterUse = new Map<ErrorRecord, NextHandlerAction>();
  #isHandlerRunning = false;
  #openCalls = 0;
  /** The id of the latest step, if no other was in progress when it was called. */
  #soleCall: string | undefined;

  /** True from the moment that a step settles until no microtask is left. */
  get isHandlerRunning(): boolean {
    return this.#isHandlerRunning;
  }

  onStepCalled(id: string): void {
    this.#calledStepIds.add(id);
    this.#soleCall = this.#openCalls++ === 0 ? id : undefined;
    this.#recordAction("called a step");
  }

  /** Returns whether no other step was in progress at any time during this one. */
  onCallEnded(id: string): boolean {
    this.#openCalls -= 1;
    return this.#soleCall === id;
  }

  onStepSettled(): void {
    this.#recordAction("awaited other things");
    this.#isHandlerRunning = true;
    process.nextTick(() => (this.#isHandlerRunning = false));
  }

  onCopyUsed(thrown: ErrorRecord): void {
    if (this.#actionAfterUse.has(thrown)) return;
    this.#actionAfterUse.set(thrown, "nothing yet");
    setImmediate(() => this.#recordAction("awaited other things"));
  }

  /**
   * Finds a copy that the handler has used, and after which it has skipped the step that it
   * originally called next.
   *
   * @param isAtEnd Whether the handler has finished. If not, a use counts only if a step call
   * followed it immediately, because later calls may come from parallel code.
   */
  findDiverged(isAtEnd: boolean): ErrorRecord | undefined {
    for (const [thrown, action] of this.#actionAfterUse)
      if ((isAtEnd || action === "called a step") && this.hasSkippedNext(thrown)) return thrown;
    return undefined;
  }

  hasSkippedNext({ next }: ErrorRecord): boolean {
    return next !== undefined && !this.#calledStepIds.has(next);
  }

  #recordAction(action: NextHandlerAction): void {
    for (const [thrown, recorded] of this.#actionAfterUse)
      if (recorded === "nothing yet") this.#actionAfterUse.set(thrown, action);
  }
}
