/** Seeds `Math.random` in quick tests, so that the library's jitter is the same in every run. */
import { beforeEach } from "vitest";
import { createRandom } from "../../tools/crash/plan/random.js";
import { SEED } from "./seed.js";

beforeEach(() => {
  const original = Math.random;
  Math.random = createRandom(SEED).next;
  return () => {
    Math.random = original;
  };
});
