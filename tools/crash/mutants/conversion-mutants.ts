import type { Mutant } from "./mutant.js";

/** Faults at the conversion of the rows that 0.2.0 has written. */
export const CONVERSION_MUTANTS: readonly Mutant[] = [
  {
    name: "a conversion forgets the limit key",
    changes: [['fair_key = ${trueLimitKey("")},', ""]],
    expects: ["V2"],
    needsOldRelease: true,
  },
  {
    name: "a conversion takes the century of a job with steps off twice",
    changes: [["${wasMarked} then «${centuries(1)}» else '0' end", "${centuries(2)}"]],
    expects: ["V2"],
    needsOldRelease: true,
  },
];
