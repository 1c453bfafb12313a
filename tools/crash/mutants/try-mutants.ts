import { rmSync } from "node:fs";
import { judgedRun } from "../judge.js";
import { LEVELS } from "../plan/level.js";
import { makePlan } from "../plan/make-plan.js";
import { sourceState, table } from "../report/markdown.js";
import { type Mutant, mutation } from "./mutant.js";

/** Whether a mutant was seen, and what it took. */
export interface MutantResult {
  readonly mutant: Mutant;
  /** The first seed whose run violated what the mutant is expected to violate; null when none did. */
  readonly seed: number | null;
  readonly violated: readonly string[];
  /** A violation, for the reader. */
  readonly example: string;
  readonly seconds: number;
}

/** How hard a mutant is looked for. */
export interface Effort {
  readonly seeds: number;
  /** In place of the level's. */
  readonly jobs: number;
}

/** Runs level T0 with seeds from 1 on, until the mutant is seen. */
export async function tryMutant(mutant: Mutant, { seeds, jobs }: Effort): Promise<MutantResult> {
  // With less time to come to rest than a healthy fleet gets, a slow machine would pass for a fault.
  const t0 = LEVELS["T0"];
  if (t0 === undefined) throw new Error("There is no level T0.");
  const level = { ...t0, jobs };
  const startedMs = performance.now();
  for (let seed = 1; seed <= seeds; seed += 1) {
    const plan = makePlan(level, seed);
    const faults = plan.faults.filter(({ action }) => mutant.faults?.includes(action.kind) ?? true);
    const { verdicts, folder } = await judgedRun({
      level,
      seed,
      plan: { ...plan, faults },
      mutation: [mutation(mutant)],
    });
    if (folder !== undefined) rmSync(folder, { recursive: true, force: true });
    const red = verdicts.filter(({ violations }) => violations.length > 0);
    const expected = red.find(({ id }) => mutant.expects.includes(id));
    if (expected === undefined) continue;
    return {
      mutant,
      seed,
      violated: red.map(({ id, violations }) => `${id} ×${violations.length}`),
      example: `${expected.id}: ${expected.violations[0]}`,
      seconds: (performance.now() - startedMs) / 1_000,
    };
  }
  const seconds = (performance.now() - startedMs) / 1_000;
  return { mutant, seed: null, violated: [], example: "", seconds };
}

/** The results as a section of tools/crash/crash-report.md. */
export function mutantReport(results: readonly MutantResult[]): string {
  const rows = results.map(({ mutant, seed, violated, example, seconds }) => [
    mutant.name,
    seed === null ? "**not seen**" : String(seed),
    seconds.toFixed(0),
    violated.join(", "),
    example.slice(0, 120),
  ]);
  const seen = results.filter(({ seed }) => seed !== null).length;
  return [
    `## Seeded faults: ${seen} of ${results.length} seen at level T0`,
    `\`npm run crash-mutants\`, source ${sourceState()}`,
    table(["fault", "first seed", "seconds", "violated", "for instance"], rows),
    "",
  ].join("\n\n");
}
