import { writeFileSync } from "node:fs";
import process from "node:process";
import { parseArgs } from "node:util";
import { JOURNAL_MUTANTS } from "./journal-mutants.js";
import { FENCE_MUTANTS, OTHER_MUTANTS } from "./mutants.js";
import { RATE_MUTANTS } from "./rate-mutants.js";
import { STEP_MUTANTS } from "./step-mutants.js";
import { type MutantResult, mutantReport, tryMutant } from "./try-mutants.js";

const usage = `npm run crash-mutants -- [--only text] [--seeds n] [--at-once n] [--part i/n] [--out file]
  --only   run only mutants whose name contains this string
  --seeds  maximum seeds to try per mutant (default: 3)
  --at-once  number of concurrent runs (default: 3)
  --part   run shard i of n, to split the work across machines
  --out    also write the results to this file as Markdown`;

/** Mutation testing: verifies that the crash harness catches deliberately seeded bugs. */
const { values } = parseArgs({
  options: {
    only: { type: "string", default: "" },
    seeds: { type: "string", default: "3" },
    "at-once": { type: "string", default: "3" },
    part: { type: "string", default: "1/1" },
    out: { type: "string" },
    help: { type: "boolean", default: false },
  },
});

async function main(): Promise<number> {
  if (values.help) {
    process.stdout.write(`${usage}\n`);
    return 0;
  }
  const [part = 1, parts = 1] = values.part.split("/").map(Number);
  const mutants = [
    ...FENCE_MUTANTS,
    ...OTHER_MUTANTS,
    ...STEP_MUTANTS,
    ...RATE_MUTANTS,
    ...JOURNAL_MUTANTS,
  ].filter(({ name }, index) => name.includes(values.only) && index % parts === part - 1);
  if (
    mutants.length === 0 ||
    ![values.seeds, values["at-once"]].every((count) => /^[1-9]\d*$/.test(count))
  ) {
    process.stderr.write(
      `No mutants match, or --seeds or --at-once is not a positive integer.\n${usage}\n`,
    );
    return 2;
  }
  const results: MutantResult[] = [];
  const pending = [...mutants];
  const runPending = async (): Promise<void> => {
    for (let mutant = pending.shift(); mutant !== undefined; mutant = pending.shift()) {
      const result = await tryMutant(mutant, Number(values.seeds));
      results.push(result);
      const summary = result.seed === null ? "SURVIVED" : `seed ${result.seed}, ${result.example}`;
      process.stderr.write(
        `${results.length}/${mutants.length} ${mutant.name}: ${summary} (${result.seconds.toFixed(0)} s)\n`,
      );
      // Save after each mutant so that an interrupted run keeps its results.
      if (values.out !== undefined) writeFileSync(values.out, mutantReport(results));
    }
  };
  await Promise.all(Array.from({ length: Number(values["at-once"]) }, runPending));
  process.stdout.write(`${mutantReport(results)}\n`);
  return results.some(({ seed }) => seed === null) ? 1 : 0;
}

process.exit(await main());
