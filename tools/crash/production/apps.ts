import { type ChildProcess, fork } from "node:child_process";
import { closeSync, openSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { Plugin } from "esbuild";
import { installFixture } from "../../../test/support/matrix/install-fixture.js";
import { bundle } from "../fleet/bundle.js";
import { mutation } from "../mutants/mutant.js";
import { PRODUCTION_MUTANTS, type ProductionMutantName } from "../mutants/production-mutants.js";
import { type AppConfig, DRIVERS, type Driver, ROUTES, type Route } from "./app/config.js";
import { pollUntil } from "./poll.js";

/** One process for each driver and route. No fault kills them, and nothing restarts them. */
export interface Apps {
  readonly names: readonly string[];
  /** The exit code or signal of each process that has ended, by name. */
  exits(): Record<string, string>;
  /** Stops the enqueues. The workers keep running. */
  stopTraffic(): Promise<void>;
  kill(): void;
}

export interface AppsOptions extends Pick<AppConfig, "seed" | "acknowledgementsFile"> {
  readonly folder: string;
  readonly urls: Readonly<Record<Route, string>>;
  readonly mutant: ProductionMutantName | undefined;
}

export async function startApps(options: AppsOptions): Promise<Apps> {
  const { folder, urls, seed, acknowledgementsFile } = options;
  await Promise.all(
    DRIVERS.map((driver) =>
      bundleForDriver("app/main.ts", toPath(folder, `${driver}.mjs`), driver, options.mutant),
    ),
  );
  const children = new Map<string, ChildProcess>();
  const withTraffic = new Set<ChildProcess>();
  const exits: Record<string, string> = {};
  for (const driver of DRIVERS) {
    for (const route of ROUTES) {
      const name = `${driver} ${route}`;
      const child = forkApp(folder, {
        name,
        driver,
        route,
        url: urls[route],
        seed: seed * 100 + children.size,
        deletesDoneJobs: (seed + children.size) % 3 === 0,
        acknowledgementsFile,
      });
      children.set(name, child);
      withTraffic.add(child);
      child.on("message", () => withTraffic.delete(child));
      child.on("exit", (code, signal) => {
        exits[name] = String(signal ?? code);
        withTraffic.delete(child);
      });
    }
  }
  return {
    names: [...children.keys()],
    exits: () => ({ ...exits }),
    async stopTraffic() {
      for (const child of withTraffic) child.send("stop traffic");
      await pollUntil(() => withTraffic.size === 0, 20_000);
    },
    kill() {
      for (const child of children.values()) child.kill("SIGKILL");
    },
  };
}

const toPath = (folder: string, file: string): string => join(folder, file.replaceAll(" ", "-"));

const forkApp = (folder: string, config: AppConfig): ChildProcess =>
  forkProgram(
    toPath(folder, `${config.driver}.mjs`),
    [JSON.stringify(config)],
    toPath(folder, `${config.name}.log`),
  );

export function forkProgram(program: string, args: string[], logFile: string): ChildProcess {
  const log = openSync(logFile, "a");
  const child = fork(program, args, {
    execArgv: [],
    stdio: ["ignore", log, log, "ipc"],
  });
  closeSync(log);
  return child;
}

/** @param entry A path relative to this folder. */
export function bundleForDriver(
  entry: string,
  outfile: string,
  driver: Driver,
  mutant: ProductionMutantName | undefined,
): Promise<string> {
  const plugins: Plugin[] = mutant === undefined ? [] : [mutation(PRODUCTION_MUTANTS[mutant])];
  if (driver === "postgres.js 3.4") plugins.push(resolveInFixture("postgres-js-3.4", /^postgres$/));
  if (driver === "drizzle-orm 1.0")
    plugins.push(resolveInFixture("drizzle-v1", /^drizzle-orm(\/|$)/));
  const program = fileURLToPath(new URL(entry, import.meta.url));
  return bundle(program, outfile, plugins);
}

/**
 * Takes a package from a fixture of the test matrix, for both the app and the library. On Drizzle
 * 1.0, its own driver replaces node-postgres.
 */
function resolveInFixture(fixture: string, filter: RegExp): Plugin {
  const resolveDir = installFixture(`test/support/matrix/${fixture}`);
  return {
    name: fixture,
    setup(build) {
      build.onResolve({ filter }, ({ path, kind, resolveDir: from }) =>
        from.startsWith(resolveDir)
          ? undefined
          : build.resolve(path.replace(/\/node-postgres$/, "/postgres"), { kind, resolveDir }),
      );
    },
  };
}
