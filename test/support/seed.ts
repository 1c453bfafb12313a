import process from "node:process";
import fc from "fast-check";
import { createRandom } from "../../tools/crash/plan/random.js";

/**
 * The seed of all that tests leave to chance. It is fixed, so that an old fault fails no innocent
 * change. `TEST_SEED=7` tries other cases, and `.ci/release` draws a new seed each time.
 */
export const SEED: number = Number(process.env["TEST_SEED"] ?? 1);

/** Takes the place of `Math.random` in tests. */
export const random: () => number = createRandom(SEED).next;

// Vitest runs this file before each test file, so no property needs a seed of its own.
fc.configureGlobal({ seed: SEED });
