import { readFileSync, writeFileSync } from "node:fs";
import process from "node:process";
import { parseArgs } from "node:util";
import { PREVIOUS_VERSION } from "../../test/compatibility/versions.js";
import { PRODUCTION_MUTANT_NAMES } from "./mutants/production-mutants.js";
import type { FaultPlan } from "./plan/fault.js";
import { type CrashLevel, LEVELS, withOldRelease } from "./plan/level.js";
import { makeFaultPlan } from "./plan/make-plan.js";
import {
  LEASE_SECONDS,
  type ProductionOptions,
  type ProductionRun,
  runProduction,
} from "./production/run-production.js";
import { SICK_FAULT_NAMES } from "./production/sick/faults.js";
import { createProgressLine } from "./report/progress-line.js";
import { type CheckedRun, runAndCheck } from "./run-and-check.js";

const usage = `npm run crash-test -- [--level T0|T1|T2|throughput] [--beside ${PREVIOUS_VERSION}] [--seed n] [--plan file] [--only kind] [--out file] [--keep]
  --level  size of the run (default: T0)
  --beside upgrade from this release, roll back to it and upgrade again, under the same faults
  --seed   random seed for faults and jobs (default: 1)
  --plan   replay the plan.json of an earlier run
  --only   inject only faults of this kind
  --out    also write the report to this file as Markdown
  --keep   keep the ledger and logs even if the run passes

npm run crash-test -- --profile production [--crashes n] [--promotions n] [--sick faults] [--lease seconds] [--mutant name] [--seed n] [--out file] [--keep]
  --crashes    server crashes during COMMIT (default: 3)
  --promotions promotions of the synchronous standby (default: 3)
  --sick       faults of a worker: all (default), none, or a comma-separated list. Without
               --crashes or --promotions, only these run: ${SICK_FAULT_NAMES.join(", ")}
  --lease      the lease under those faults, in seconds (default: 30)
  --mutant     inject a bug, so that the run must fail: ${PRODUCTION_MUTANT_NAMES.join(", ")}`;

const { values } = parseArgs({
  options: {
    level: { type: "string", default: "T0" },
    seed: { type: "string", default: "1" },
    beside: { type: "string" },
    profile: { type: "string" },
    crashes: { type: "string" },
    promotions: { type: "string" },
    sick: { type: "string" },
    lease: { type: "string" },
    mutant: { type: "string" },
    plan: { type: "string" },
    only: { type: "string" },
    out: { type: "string" },
    keep: { type: "boolean", default: false },
    help: { type: "boolean", default: false },
  },
});

const print = (text: string): void => void process.stdout.write(`${text}\n`);

function chosenLevel(): CrashLevel | undefined {
  const level = LEVELS[values.level];
  if (level === undefined || values.beside === undefined) return level;
  return values.beside === PREVIOUS_VERSION ? withOldRelease(level) : undefined;
}

async function runLevel(): Promise<number> {
  const level = chosenLevel();
  const seed = Number(values.seed);
  if (values.help || level === undefined || !Number.isSafeInteger(seed)) {
    print(usage);
    return values.help ? 0 : 2;
  }
  const fullPlan =
    values.plan === undefined
      ? makeFaultPlan(level, seed)
      : (JSON.parse(readFileSync(values.plan, "utf8")) as FaultPlan);
  const faults = fullPlan.faults.filter(
    ({ action }) => values.only === undefined || action.kind === values.only,
  );
  const plan = { ...fullPlan, faults };
  print(`Crash test ${level.name}, seed ${seed}: ${level.jobs} jobs, ${faults.length} faults.`);
  const line = createProgressLine();
  const run = await runAndCheck({ level, seed, plan, onProgress: line.show }, values.keep);
  line.end();
  print(run.report);
  return finish(run);
}

/** Returns undefined if a flag is invalid. */
function chosenFaults(): ProductionOptions | undefined {
  const names = (values.sick ?? "all").split(",");
  const sick = SICK_FAULT_NAMES.filter((name) => names.includes(name) || names.includes("all"));
  const areKnown = names.every((name) => ["all", "none", ...sick].includes(name));
  const outages = values.sick === undefined || sick.length === 0 ? 3 : 0;
  const numbers = {
    leaseSeconds: Number(values.lease ?? LEASE_SECONDS),
    crashes: Number(values.crashes ?? outages),
    promotions: Number(values.promotions ?? outages),
    seed: Number(values.seed),
  };
  const areValid = Object.values(numbers).every(
    (value) => Number.isSafeInteger(value) && value >= 0,
  );
  const mutant = PRODUCTION_MUTANT_NAMES.find((name) => name === values.mutant);
  return areValid && areKnown && mutant === values.mutant
    ? { ...numbers, sick, mutant }
    : undefined;
}

async function runProfile(): Promise<number> {
  const { profile, keep, help } = values;
  const faults = chosenFaults();
  const hasLevelFlag = (values.beside ?? values.plan ?? values.only) !== undefined;
  if (help || profile !== "production" || faults === undefined || hasLevelFlag) {
    print(usage);
    return help ? 0 : 2;
  }
  const run = await runProduction({ ...faults, keep, onProgress: print });
  print(run.markdown);
  return finish(run);
}

function finish({ markdown, isGreen, folder }: CheckedRun | ProductionRun): number {
  if (values.out !== undefined) writeFileSync(values.out, markdown);
  print(isGreen ? "PASSED: no invariant was violated." : "FAILED: an invariant was violated.");
  if (folder !== undefined) print(`The ledger and logs are in ${folder}`);
  return isGreen ? 0 : 1;
}

const hasProfileFlag =
  (values.profile ?? values.crashes ?? values.promotions ?? values.mutant) !== undefined;

// Exit explicitly: with only `process.exitCode`, Node 20 can spin forever closing its last handles.
process.exit(await (hasProfileFlag ? runProfile() : runLevel()));
