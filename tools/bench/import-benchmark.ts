import { execFileSync } from "node:child_process";
import { fileURLToPath } from "node:url";
import { GRAPHILE, OURS, PG_BOSS } from "./app-entries.js";
import { type Benchmark, interleave } from "./benchmark.js";
import { compiledFolder, NODE_BINARY } from "./child.js";
import { createSamples } from "./samples.js";

const IN_APP_COLUMN = "CPU in an app, ms";
const COLD_IMPORT_COLUMN = "CPU in an empty process, ms";

const PEERS_FOLDER = fileURLToPath(new URL("peers", import.meta.url));
const APP_MODULES = [
  "pg",
  "drizzle-orm/node-postgres",
  "drizzle-orm",
  "drizzle-orm/pg-core",
  "zod",
];

/** Measures the CPU time that importing a worker adds to process startup. */
export const importTime: Benchmark = {
  name: "import",
  title: "Importing a worker",
  async run(bench) {
    const compiled = await compiledFolder();
    const samples = createSamples(bench);
    const entries = [OURS, GRAPHILE, PG_BOSS].filter(bench.isChosen);
    await interleave(entries, bench.rounds, async (entry) => {
      const isPeer = entry !== OURS;
      const modules = isPeer ? [entry.name] : ["drizzle-queue", "drizzle-queue/worker"];
      const folder = isPeer ? PEERS_FOLDER : compiled;
      samples.add(entry.name, {
        [IN_APP_COLUMN]: importCpuMs(folder, APP_MODULES, modules),
        [COLD_IMPORT_COLUMN]: importCpuMs(folder, [], modules),
      });
    });
    return samples.result([
      "User and system time of the imports in a fresh process, without Node's own start. For drizzle-queue these are `drizzle-queue` and `drizzle-queue/worker` of the built package.",
      "In an app, Drizzle, `pg` and Zod are already loaded. In an empty process, each library also pays for whichever of these it imports. The other libraries import `pg`; drizzle-queue gets its driver from the app.",
    ]);
  },
};

/** Imports `loaded` and then `measured` in a new process, which resolves them from `cwd`. */
function importCpuMs(cwd: string, loaded: readonly string[], measured: readonly string[]): number {
  const program = `
    for (const name of ${JSON.stringify(loaded)}) await import(name);
    const before = process.cpuUsage();
    for (const name of ${JSON.stringify(measured)}) await import(name);
    const { user, system } = process.cpuUsage(before);
    process.stdout.write(String((user + system) / 1000));`;
  const args = ["--input-type=module", "--eval", program];
  return Number(execFileSync(NODE_BINARY, args, { cwd, encoding: "utf8" }));
}
