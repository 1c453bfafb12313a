import type { Mutant } from "./mutant.js";

/** Mutants that the production profile must catch, by their name for `--mutant`. */
export const PRODUCTION_MUTANTS = {
  "trusted-commit": {
    name: "a COMMIT without a response counts as committed",
    changes: [["if («isAcknowledged(call, end)») return", "true"]],
    expects: ["P1", "P4"],
  },
  "endless-wait": {
    name: "a worker whose pool is broken keeps its jobs",
    changes: [["this.#pool.findFault(this.#requestedAtMs, definition.leaseMs)", "undefined"]],
    expects: ["P7"],
  },
} as const satisfies Record<string, Mutant>;

export type ProductionMutantName = keyof typeof PRODUCTION_MUTANTS;

export const PRODUCTION_MUTANT_NAMES = Object.keys(
  PRODUCTION_MUTANTS,
) as readonly ProductionMutantName[];
