import { rmSync } from "node:fs";
import { describeGitRevision } from "../../release/measured-version.js";
import { checkRun } from "../checker/check-run.js";
import type { InvariantResult } from "../checker/verdict.js";
import { type Ledger, readLedger } from "../ledger/read-ledger.js";
import { type CrashLevel, T0 } from "../plan/level.js";
import { makeFaultPlan } from "../plan/make-plan.js";
import { markdownTable } from "../report/markdown.js";
import { runCrash } from "../run-crash.js";
import { type Mutant, mutation } from "./mutant.js";

export interface MutantResult {
  readonly mutant: Mutant;
  /** The first seed that caught the mutant, or null if it survived. */
  readonly seed: number | null;
  readonly violated: readonly string[];
  /** One violation message, for the report. */
  readonly example: string;
  readonly seconds: number;
}

/** Enough jobs to catch most mutants. Later seeds use the full T0 workload. */
const FIRST_SEED_JOBS = 700;

/** Never shortens the drain timeout, or a slow machine would be mistaken for a caught mutant. */
function chooseLevel({ expects }: Mutant, seed: number): CrashLevel {
  return {
    ...T0,
    jobs: seed === 1 ? FIRST_SEED_JOBS : T0.jobs,
    idleMs: expects.includes("I15") ? T0.idleMs : 0,
  };
}

/** Invariants about the final state. A run in progress violates them even without a bug. */
const FINAL_STATE_INVARIANTS: ReadonlySet<string> = new Set(["I12", "I15", "L1", "C1"]);

/**
 * Checks a run in progress. A violation counts only if the previous check found it too, because the
 * process logs and the tables are not read at the same instant.
 */
export function createMidRunChecker(): (ledger: Ledger) => InvariantResult[] {
  let before: ReadonlySet<string> = new Set();
  return (ledger) => {
    const verdicts = checkRun(ledger).filter(({ id }) => !FINAL_STATE_INVARIANTS.has(id));
    const lasting = verdicts.map((verdict) => ({
      ...verdict,
      violations: verdict.violations.filter((violation) => before.has(violation)),
    }));
    before = new Set(verdicts.flatMap(({ violations }) => violations));
    return lasting;
  };
}

/** Runs the fleet with a mutant until an expected invariant is violated, or to its end. */
async function runWithMutant(mutant: Mutant, seed: number): Promise<readonly InvariantResult[]> {
  const level = chooseLevel(mutant, seed);
  const plan = makeFaultPlan(level, seed);
  const faults = plan.faults.filter(({ action }) => mutant.faults?.includes(action.kind) ?? true);
  const check = createMidRunChecker();
  let early: readonly InvariantResult[] | undefined;
  const until = (ledger: Ledger): boolean => {
    const verdicts = check(ledger);
    if (verdicts.some(({ id, violations }) => mutant.expects.includes(id) && violations.length > 0))
      early = verdicts;
    return early !== undefined;
  };
  const { folder } = await runCrash({
    level,
    seed,
    plan: { ...plan, faults },
    mutation: [mutation(mutant)],
    ...(mutant.expects.some((id) => !FINAL_STATE_INVARIANTS.has(id)) && { until }),
  });
  const verdicts = early ?? checkRun(readLedger(folder));
  rmSync(folder, { recursive: true, force: true });
  return verdicts;
}

/** Tries seeds 1 to `seeds` until the mutant is caught. */
export async function tryMutant(mutant: Mutant, seeds: number): Promise<MutantResult> {
  const startedMs = performance.now();
  for (let seed = 1; seed <= seeds; seed += 1) {
    const verdicts = await runWithMutant(mutant, seed);
    const failed = verdicts.filter(({ violations }) => violations.length > 0);
    const expected = failed.find(({ id }) => mutant.expects.includes(id));
    if (expected === undefined) continue;
    return {
      mutant,
      seed,
      violated: failed.map(({ id, violations }) => `${id} ×${violations.length}`),
      example: `${expected.id}: ${expected.violations[0]}`,
      seconds: (performance.now() - startedMs) / 1_000,
    };
  }
  const seconds = (performance.now() - startedMs) / 1_000;
  return { mutant, seed: null, violated: [], example: "", seconds };
}

/** The results as Markdown. */
export function mutantReport(results: readonly MutantResult[]): string {
  const rows = results.map(({ mutant, seed, violated, example, seconds }) => [
    mutant.name,
    seed === null ? "**survived**" : String(seed),
    seconds.toFixed(0),
    violated.join(", "),
    example.slice(0, 120),
  ]);
  const caught = results.filter(({ seed }) => seed !== null).length;
  return [
    `## Mutants: ${caught} of ${results.length} caught at level T0`,
    `\`npm run crash-mutants\`, source ${describeGitRevision()}`,
    markdownTable(["mutant", "first seed", "seconds", "violated", "example violation"], rows),
    "",
  ].join("\n\n");
}
