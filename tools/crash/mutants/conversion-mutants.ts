import type { Mutant } from "./mutant.js";

/** Mutants of the conversion of 0.2.0 rows, caught by the run of a crash point. */
export const CONVERSION_MUTANTS: readonly Mutant[] = [
  {
    name: "a conversion drops the limit key",
    changes: [['fair_key = ${effectiveLimitKeySql("")},', ""]],
    expects: ["V2"],
  },
  {
    name: "a conversion subtracts a century too many",
    changes: [["${mayHaveLimitKey} then «${centuriesSql(5)}»", "${centuriesSql(6)}"]],
    expects: ["V2"],
  },
];
