import { expect, test, vi } from "vitest";
import { runProduction } from "../../tools/crash/production/run-production.js";
import { hasPgBouncer } from "../support/pgbouncer.js";
import { SEED } from "../support/seed.js";

vi.setConfig({ testTimeout: 600_000 });

/** `npm run crash-test -- --profile production --crashes 100 --promotions 30` makes a full run. */
test.skipIf(!hasPgBouncer())(
  "crashes, promotions and sick workers lose, double and falsely confirm nothing",
  async () => {
    const { isGreen, verdicts, markdown, folder } = await runProduction({
      crashes: 2,
      promotions: 2,
      sick: [
        "silent-pool",
        "rotated-password",
        "frozen-commit",
        "dropped-commit",
        "no-slots",
        "full-disk",
      ],
      leaseSeconds: 10,
      seed: SEED,
    });
    expect(isGreen, `The evidence is in ${folder}\n${markdown}`).toBe(true);
    for (const { id, checked } of verdicts) expect(checked, id).toBeGreaterThan(0);
  },
);
