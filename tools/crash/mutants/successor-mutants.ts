import type { OrderMutant } from "./step-mutants.js";

/** Faults at the start of a successor, which the orders of statements show. */
export const SUCCESSOR_MUTANTS: readonly OrderMutant[] = [
  {
    name: "a successor starts although its worker has lost the job before it",
    changes: [["and id = any(array(${completed}))", ""]],
    // The unique index of heads refuses it.
    expects: ["a step errored"],
    scenario: "a successor's start, and whoever takes over",
  },
];
