/** Runs each fault on each driver. The trials mostly wait, so they overlap. */
import { join } from "node:path";
import { setTimeout as pauseFor } from "node:timers/promises";
import pg from "pg";
import { startPgBouncer } from "../../../../test/support/pgbouncer.js";
import { createTcpProxy } from "../../../../test/support/tcp-proxy.js";
import type { ProductionMutantName } from "../../mutants/production-mutants.js";
import { DRIVERS, type Driver } from "../app/config.js";
import { bundleForDriver } from "../apps.js";
import { pollUntil } from "../poll.js";
import type { TrialResult } from "./check.js";
import { CREATE_SICK_TABLES, SICK_FAULTS, type SickFaultName, type Target } from "./faults.js";
import { type Host, startHost } from "./host.js";
import { runTrial, type Trial } from "./trial.js";

export interface TrialsOptions {
  readonly faults: readonly SickFaultName[];
  readonly leaseMs: number;
  readonly mutant: ProductionMutantName | undefined;
  /** A superuser's connection to the primary. */
  readonly url: string;
  readonly folder: string;
  readonly defer: (cleanUp: () => unknown) => void;
}

interface Rig extends TrialsOptions, Pick<Target, "query"> {
  readonly getHost: (driver: Driver, name: string) => Host;
}

/** The least time between the starts of two trials. */
const STAGGER_MS = 200;

const toName = (text: string): string => text.replaceAll(/\W/g, "_");

export async function runTrials(options: TrialsOptions): Promise<TrialResult[]> {
  const { faults, folder, mutant, defer } = options;
  const getProgram = (driver: Driver): string => join(folder, `sick-${toName(driver)}.mjs`);
  await Promise.all(
    DRIVERS.map((driver) => bundleForDriver("sick/program.ts", getProgram(driver), driver, mutant)),
  );
  const pool = new pg.Pool({ connectionString: options.url }).on("error", () => undefined);
  defer(() => pool.end());
  await pool.query(CREATE_SICK_TABLES);
  const hosts = new Map<string, Host>();
  defer(() => hosts.forEach((host) => host.signal("SIGKILL")));
  const rig: Rig = {
    ...options,
    query: async (text) => (await pool.query(text)).rows,
    getHost(driver, name) {
      const logFile = join(folder, `${toName(driver)}-${name}.log`);
      const host = hosts.get(logFile) ?? startHost(getProgram(driver), logFile);
      hosts.set(logFile, host);
      return host;
    },
  };
  const results: Promise<TrialResult>[] = [];
  for (const fault of faults) {
    for (const driver of DRIVERS) {
      const preparing = prepareTrial(rig, fault, driver);
      results.push(
        preparing.then(runTrial).then(
          (seen) => ({ fault, driver, seen }),
          (error: unknown) => ({ fault, driver, error: String(error) }),
        ),
      );
      // One at a time, so that a slower machine runs fewer trials at once.
      await Promise.allSettled([preparing, pauseFor(STAGGER_MS)]);
    }
  }
  return Promise.all(results);
}

/** Creates the roles and the proxy, and starts the worker that will get sick. */
async function prepareTrial(rig: Rig, faultName: SickFaultName, driver: Driver): Promise<Trial> {
  const { query, leaseMs, defer, getHost } = rig;
  const fault = SICK_FAULTS[faultName];
  const name = toName(`${faultName} ${driver}`);
  // Without privileges over other roles, a worker cannot help in another trial.
  const createLogin = async (role: string): Promise<string> => {
    await query(`create role ${role} login password '${role}'`);
    const { href } = Object.assign(new URL(rig.url), { username: role, password: role });
    if (!fault.isPooled) return href;
    const pooler = await startPgBouncer(href, 20);
    defer(() => pooler.stop());
    return pooler.url;
  };
  const url = await createLogin(name);
  const healthyUrl = fault.hitsCommit ? url : await createLogin(`${name}_healthy`);
  await query(`insert into public.app_accounts values ('${name}')`);
  const proxy = await createTcpProxy(url, { forwardsResets: true });
  defer(() => proxy.close());
  const host = getHost(driver, fault.freezes ? faultName : "sick");
  const config = {
    driver,
    route: fault.isPooled ? "pooled" : "direct",
    queue: name,
    leaseMs,
  } as const;
  const sick: Trial["sick"] = (command) => host.send({ ...config, name, url: proxy.url }, command);
  const healthy: Trial["healthy"] = (command) =>
    getHost(driver, "healthy").send({ ...config, name, url: healthyUrl }, command);
  await Promise.all([sick({ kind: "start" }), healthy({ kind: "fill pool" })]);
  if (!(await pollUntil(async () => (await sick({ kind: "status" })).isReady, 60_000)))
    throw new Error("The worker was not ready before the fault.");
  return { name, fault, proxy, host, leaseMs, query, sick, healthy };
}
