import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { cpus, tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { hasPgBouncer, startPgBouncer } from "../../../test/support/pgbouncer.js";
import { describeMeasuredSource } from "../../release/measured-version.js";
import type { InvariantResult } from "../checker/verdict.js";
import { readJsonLog } from "../ledger/json-log.js";
import type { ProductionMutantName } from "../mutants/production-mutants.js";
import { startApps } from "./apps.js";
import { checkEvidence, type Evidence } from "./check.js";
import { type Cluster, createCluster } from "./cluster.js";
import { formatHits, formatTrials, formatVerdicts } from "./report.js";
import { runScenario, type ScenarioOptions } from "./scenario.js";
import { checkTrials, type TrialResult } from "./sick/check.js";
import { SICK_FAULT_NAMES, type SickFaultName } from "./sick/faults.js";
import { runTrials } from "./sick/run-trials.js";

export interface ProductionOptions extends ScenarioOptions {
  /** A bug to inject, which the run must catch. */
  readonly mutant?: ProductionMutantName | undefined;
  /** The faults that make a worker sick. @default none */
  readonly sick?: readonly SickFaultName[];
  /** The lease of the jobs under those faults. @default 30, like the library's */
  readonly leaseSeconds?: number;
  /** Keeps the evidence and logs of a run that passes. */
  readonly keep?: boolean;
}

export interface ProductionRun {
  readonly markdown: string;
  readonly verdicts: readonly InvariantResult[];
  readonly isGreen: boolean;
  /** The folder with the run's evidence and logs, if it was kept. */
  readonly folder: string | undefined;
}

export const LEASE_SECONDS = 30;

/** Crashes and replaces the primary, makes workers sick, and checks the invariants. */
export async function runProduction(options: ProductionOptions): Promise<ProductionRun> {
  if (!hasPgBouncer())
    throw new Error("The production profile needs PgBouncer: apt-get install pgbouncer");
  const { seed } = options;
  const tested = describeMeasuredSource();
  const startedAtMs = Date.now();
  const folder = mkdtempSync(join(tmpdir(), "drizzle-queue-crash-production-"));
  const evidence = await withCleanup((defer) => collectEvidence(options, folder, defer)).catch(
    (cause: unknown) => {
      throw new Error(`The run did not finish. Its logs are in ${folder}`, { cause });
    },
  );
  const verdicts = checkRun(evidence);
  const isGreen = verdicts.every(({ violations }) => violations.length === 0);
  const markdown = [
    `## Production profile, seed ${seed}: ${isGreen ? "no violations" : "FAIL"}`,
    formatCommand(options),
    `${tested}, in ${Math.round((Date.now() - startedAtMs) / 1_000)} s on ${cpus().length} cores, Node ${process.version}, PostgreSQL ${evidence.serverVersion}.`,
    ...formatFaults(evidence),
    formatVerdicts(verdicts),
  ].join("\n\n");
  const isKept = options.keep === true || !isGreen;
  if (isKept)
    writeFileSync(
      join(folder, "evidence.json"),
      JSON.stringify({ verdicts, ...evidence }, null, 1),
    );
  else rmSync(folder, { recursive: true, force: true });
  return { markdown, verdicts, isGreen, folder: isKept ? folder : undefined };
}

function formatCommand(options: ProductionOptions): string {
  const { crashes, promotions, seed, mutant, sick = [], leaseSeconds = LEASE_SECONDS } = options;
  const sickFlag = sick.length === SICK_FAULT_NAMES.length ? "all" : sick.join() || "none";
  return `\`npm run crash-test -- --profile production${mutant ? ` --mutant ${mutant}` : ""} --crashes ${crashes} --promotions ${promotions} --sick ${sickFlag} --lease ${leaseSeconds} --seed ${seed}\``;
}

const checkRun = ({ outages, trials }: RunEvidence): InvariantResult[] => [
  ...(outages ? checkEvidence(outages) : []),
  ...(trials ? checkTrials(trials) : []),
];

const formatFaults = ({ outages, trials }: RunEvidence): string[] => [
  ...(outages ? [formatHits(outages)] : []),
  ...(trials ? [formatTrials(trials)] : []),
];

type Defer = (cleanUp: () => unknown) => void;

interface RunEvidence {
  readonly serverVersion: string;
  readonly outages: Evidence | undefined;
  readonly trials?: readonly TrialResult[];
}

async function collectEvidence(
  options: ProductionOptions,
  folder: string,
  defer: Defer,
): Promise<RunEvidence> {
  const { crashes, promotions, sick: faults = [], leaseSeconds = LEASE_SECONDS, mutant } = options;
  const cluster = await createCluster(folder);
  defer(() => cluster.dispose());
  await cluster.start();
  const isSickOnly = crashes + promotions === 0 && faults.length > 0;
  const outages = isSickOnly
    ? undefined
    : await withCleanup((deferInner) => runOutages(cluster, options, folder, deferInner));
  const evidence = { serverVersion: cluster.version, outages };
  if (faults.length === 0) return evidence;
  options.onProgress?.(`Making workers sick: ${faults.join(", ")}.`);
  const { url } = cluster.primary();
  const leaseMs = leaseSeconds * 1_000;
  return { ...evidence, trials: await runTrials({ faults, leaseMs, mutant, url, folder, defer }) };
}

async function runOutages(
  cluster: Cluster,
  options: ProductionOptions,
  folder: string,
  defer: Defer,
): Promise<Evidence> {
  // By default, PgBouncer rejects clients for 15 seconds after it has failed to connect.
  const pooler = await startPgBouncer(cluster.url, 40, { settings: ["server_login_retry = 1"] });
  defer(() => pooler.stop());
  const { seed, mutant } = options;
  const urls = { direct: cluster.url, pooled: pooler.url };
  const acknowledgementsFile = join(folder, "acknowledgements.jsonl");
  const apps = await startApps({ folder, urls, seed, mutant, acknowledgementsFile });
  defer(() => apps.kill());
  const outcome = await runScenario(cluster, apps, options);
  const primary = cluster.primary();
  return {
    ...outcome,
    undoneJobs: await primary.query(
      "select payload ->> 'item' as item, * from public.queue_jobs where status <> 'done'",
    ),
    acknowledgements: readJsonLog(acknowledgementsFile),
    writes: await primary.query("select * from public.app_writes"),
  };
}

/** Calls the deferred functions in reverse order when `run` settles or this process exits. */
async function withCleanup<T>(run: (defer: Defer) => Promise<T>): Promise<T> {
  const deferred: (() => unknown)[] = [];
  const cleanUp = (): unknown[] => deferred.map((call) => call());
  const exit = (signal: NodeJS.Signals): void => process.exit(signal === "SIGINT" ? 130 : 143);
  process.once("exit", cleanUp).once("SIGINT", exit).once("SIGTERM", exit);
  try {
    return await run((call) => deferred.unshift(call));
  } finally {
    process.off("exit", cleanUp).off("SIGINT", exit).off("SIGTERM", exit);
    await Promise.all(cleanUp());
  }
}
