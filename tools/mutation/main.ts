/** Runs the quick tests on a seeded sample of mutants, and prints how many they detect. */

import process from "node:process";
import { parseArgs } from "node:util";
import type { Vitest } from "vitest/node";
import { createRandom } from "../crash/plan/random.js";
import { describeMeasuredSource } from "../release/measured-version.js";
import { describeMutant, instrumentSource, listGuaranteeFiles, type Mutant } from "./mutants.js";
import { findFailure, recordCoverage, startVitest, type Test } from "./runner.js";
import { createTestRanking, takeTests } from "./select-tests.js";

/** More than there are cores, because many mutants make a test wait until it times out. */
const CONCURRENCY = 5;

const { values: options, positionals: paths } = parseArgs({
  allowPositionals: true,
  options: {
    seed: { type: "string", default: "1" },
    sample: { type: "string", default: "300" },
    seconds: { type: "string", default: "30" },
    tests: { type: "string", multiple: true, default: [] },
  },
});

// Vitest's command sets these, but its API does not.
Object.assign(process.env, { NODE_ENV: "test", VITEST: "true" });
// Each instance of vitest listens for the process to exit.
process.setMaxListeners(0);

const print = (line: string): void => void process.stdout.write(`${line}\n`);

const { files, mutants } = await instrumentSource(paths.length > 0 ? paths : listGuaranteeFiles());
const sample = createRandom(Number(options.seed)).shuffle(mutants).slice(0, Number(options.sample));
print(`Sampled ${sample.length} of ${mutants.length} mutants. Running the tests without them.`);
const rankTests = createTestRanking(mutants, await findPassingTests());
const remaining = sample.values();
let killed = 0;
await Promise.all(Array.from({ length: CONCURRENCY }, testRemainingMutants));
print(`${killed} of ${sample.length} killed (${((100 * killed) / sample.length).toFixed(1)} %)`);
print(`${describeMeasuredSource()}.`);
// Vitest sets it when a test fails.
process.exitCode = 0;

async function findPassingTests(): Promise<readonly Test[]> {
  const vitest = await startVitest(files, 4);
  const tests = await recordCoverage(vitest, options.tests);
  await vitest.close();
  for (const { name, hasPassed, error } of tests)
    if (!hasPassed) print(`Fails without a mutant: ${name}: ${error}`);
  return tests.filter(({ hasPassed }) => hasPassed);
}

async function testRemainingMutants(): Promise<void> {
  const vitest = await startVitest(files, 1);
  for (const mutant of remaining) {
    const reaching = rankTests(mutant);
    const tests = takeTests(reaching, Number(options.seconds) * 1_000);
    const killer = await findKiller(vitest, mutant, tests);
    if (killer === undefined) {
      print(`SURVIVED ${describeMutant(mutant)}  [${tests.length} of ${reaching.length} tests]`);
    } else {
      killed += 1;
      print(`killed   ${describeMutant(mutant)}  [${killer}]`);
    }
  }
  await vitest.close();
}

/** Names a test that fails twice with the mutant and passes without it, which rules out a flake. */
async function findKiller(
  vitest: Vitest,
  mutant: Mutant,
  tests: readonly Test[],
): Promise<string | undefined> {
  const failure = tests.length === 0 ? undefined : await findFailure(vitest, tests, mutant.id);
  if (failure === undefined) return undefined;
  const { test } = failure;
  const fails = async (mutantId: string | null): Promise<boolean> =>
    (await findFailure(vitest, test === undefined ? tests : [test], mutantId)) !== undefined;
  if (!(await fails(null)) && (await fails(mutant.id)))
    return test?.name ?? "a hook or an unhandled error";
  if (test === undefined) return undefined;
  const others = tests.filter(({ id }) => id !== test.id);
  return findKiller(vitest, mutant, others);
}
