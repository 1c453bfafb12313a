import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import type { Plugin } from "esbuild";
import { startPostgresServer } from "../../../test/support/postgres-server.js";
import { bundle } from "../fleet/bundle.js";
import { connectDirectly } from "../fleet/server-faults.js";
import { createLedger } from "../ledger/ledger-tables.js";

export interface InterleavingResults {
  readonly orders: number;
  readonly violations: readonly {
    readonly scenario: string;
    readonly order: readonly number[];
    readonly found: readonly string[];
  }[];
}

const migrationsFolder = fileURLToPath(new URL("../../../drizzle", import.meta.url));
const program = fileURLToPath(new URL("program.ts", import.meta.url));

/** Runs the interleavings against a temporary server, optionally with a mutant of the library. */
export async function runAllInterleavings(
  options: {
    readonly seed?: number;
    readonly randomOrders?: number;
    /** Runs only scenarios whose name contains this string. */
    readonly only?: string;
    readonly mutation?: Plugin[];
    /** Stops at the first matching violation. The interleavings are not counted in that case. */
    readonly until?: (found: string) => boolean;
  } = {},
): Promise<InterleavingResults> {
  const { seed = 1, randomOrders = 100, only = "", mutation = [], until = () => false } = options;
  const folder = mkdtempSync(join(tmpdir(), "drizzle-queue-interleavings-"));
  const server = await startPostgresServer();
  try {
    const client = await connectDirectly(server.url);
    await migrate(drizzle(client), { migrationsFolder });
    await createLedger(client);
    await client.end();
    const path = await bundle(program, join(folder, "interleavings.mjs"), mutation);
    return await runProgram([path, server.url, String(seed), String(randomOrders), only], until);
  } finally {
    await server.dispose();
    rmSync(folder, { recursive: true, force: true });
  }
}

type Message =
  | ({ readonly what: "violation" } & InterleavingResults["violations"][number])
  | { readonly what: "end"; readonly orders: number };

async function runProgram(
  args: readonly string[],
  shouldStop: (found: string) => boolean,
): Promise<InterleavingResults> {
  const child = spawn(process.execPath, args, { stdio: ["ignore", "pipe", "pipe"] });
  const violations: InterleavingResults["violations"][number][] = [];
  let orders = 0;
  let errors = "";
  child.stderr.setEncoding("utf8").on("data", (text: string) => (errors += text));
  createInterface({ input: child.stdout }).on("line", (line) => {
    if (child.killed) return;
    const message = JSON.parse(line) as Message;
    if (message.what === "end") orders = message.orders;
    if (message.what !== "violation") return;
    violations.push(message);
    if (message.found.some(shouldStop)) child.kill("SIGKILL");
  });
  const [code] = (await once(child, "close")) as [number | null];
  if (code !== 0 && !child.killed)
    throw new Error(
      `The interleaving program exited with ${code}:\n${errors}\n${JSON.stringify(violations)}`,
    );
  return { orders, violations };
}
