import type { Settlement } from "../../../src/engine/settle/sql.js";
import type { Actor, Hold, Session, Step } from "./actor.js";

/** Who meets at one job, or at one key. */
export interface Scenario {
  readonly name: string;
  /** The kind of the job that is there at the start, held by the first session; null: none is. */
  readonly job: "effect" | "settle" | "ordered" | "ordered-settle" | "leaf" | null;
  /** Whose the sessions are; a process may have several. */
  readonly who: readonly string[];
  /** What its holder does before the others come. */
  readonly stage?: (holder: Session, held: Hold) => Promise<unknown>;
  /** Makes the actors; `held` is the job at the start. */
  readonly actors: (sessions: readonly Session[], held: Hold, key: string) => Actor[];
}

/** An attempt that errored, and is followed by another one at once. */
export const retry: Extract<Settlement, { way: "end" }> = {
  way: "end",
  status: "queued",
  delayMs: 0,
  isUncounted: false,
  error: JSON.stringify({ attempt: 1, at: null, name: "Error", message: "again" }),
  errorLine: "Error: again",
};

/** What somebody holds who has no job yet. */
export const idle = (): Hold => ({ jobId: 0, version: 0, claimedUs: 0, guard: "none" });

/** Somebody who takes these steps. */
export const actor = (name: string, steps: readonly Step[]): Actor => ({ name, steps });

/** Gives the session at a place. */
export const at =
  (sessions: readonly Session[]) =>
  (index: number): Session => {
    const session = sessions[index];
    if (session === undefined) throw new RangeError(`There is no session ${index}.`);
    return session;
  };
