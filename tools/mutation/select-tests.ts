/**
 * Chooses the tests to run on a mutant. Thousands of tests reach the main path, and running them
 * all would take minutes for each survivor. A limit can only lower the score.
 */
import { basename, dirname } from "node:path";
import type { Mutant } from "./mutants.js";
import type { Test } from "./runner.js";

/** Returns a function that lists the tests that reach a mutant, the most closely related first. */
export function createTestRanking(
  mutants: readonly Mutant[],
  tests: readonly Test[],
): (mutant: Mutant) => readonly Test[] {
  const testsByMutant = new Map<string, Test[]>(mutants.map(({ id }) => [id, []]));
  for (const test of tests) for (const id of test.reachedMutants) testsByMutant.get(id)?.push(test);
  const getTests = ({ id }: Mutant): readonly Test[] => testsByMutant.get(id) ?? [];
  const staticIds = new Set(tests.flatMap(({ staticMutants }) => staticMutants));

  return (mutant) => {
    // A test is related if it reaches nearby code that few other tests reach.
    const scores = new Map<Test, number>();
    for (const other of mutants.filter(({ fileName }) => fileName === mutant.fileName)) {
      const distance = Math.abs(other.location.start.line - mutant.location.start.line);
      const score = 1 / (getTests(other).length * (distance + 10));
      for (const test of getTests(other)) scores.set(test, Math.max(scores.get(test) ?? 0, score));
    }
    const rank = (test: Test): number => (scores.get(test) ?? 0) * weighPath(test, mutant);
    // If all of a file's code runs while it loads, nothing tells which tests depend on it.
    const usingFile = scores.size > 0 ? [...scores.keys()] : tests;
    const reaching = staticIds.has(mutant.id) ? usingFile : getTests(mutant);
    return reaching.toSorted((a, b) => rank(b) - rank(a));
  };
}

/** `test/` mirrors `src/`. */
function weighPath({ name }: Test, { fileName }: Mutant): number {
  const folder = dirname(fileName).replace("src", "test");
  if (name.startsWith(`${folder}/${basename(fileName, ".ts")}.`)) return 10_000;
  return name.startsWith(folder) ? 100 : 1;
}

/** Loading a file and creating its database. */
const FILE_SETUP_MS = 300;

/** Returns the first tests that together take about `limitMs`. */
export function takeTests(tests: readonly Test[], limitMs: number): readonly Test[] {
  const files = new Set<string>();
  let testsMs = 0;
  return tests.filter(({ file, durationMs }) => {
    if (testsMs + files.size * FILE_SETUP_MS >= limitMs) return false;
    files.add(file);
    testsMs += durationMs;
    return true;
  });
}
