import { rmSync } from "node:fs";
import { test } from "vitest";
import { CONVERSION_MUTANTS } from "../../tools/crash/mutants/conversion-mutants.js";
import { mutation } from "../../tools/crash/mutants/mutant.js";
import { STEP_POINT_MUTANTS } from "../../tools/crash/mutants/step-mutants.js";
import { FALLBACK_POINT } from "../../tools/crash/points/crash-point.js";
import { runCrashPoints } from "../../tools/crash/points/sweep.js";

const planned = [{ point: FALLBACK_POINT, deed: "kill-after" }] as const;

test.concurrent.for([...STEP_POINT_MUTANTS, ...CONVERSION_MUTANTS])(
  "crashing a worker at each statement exposes an injected bug: $name",
  async (mutant, { expect }) => {
    const [result] = await runCrashPoints(planned, undefined, [mutation(mutant)]);
    if (result?.folder !== undefined) rmSync(result.folder, { recursive: true, force: true });
    expect(result?.violations.map((violation) => violation.split(" ")[0])).toContain(
      mutant.expects[0],
    );
  },
);
