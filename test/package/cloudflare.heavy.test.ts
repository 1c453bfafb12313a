import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { rmSync, writeFileSync } from "node:fs";
import { builtinModules } from "node:module";
import { join } from "node:path";
import process from "node:process";
import { build } from "esbuild";
import { afterAll, afterEach, beforeAll, expect, test, vi } from "vitest";
import { codeBlocks, readPage } from "../docs/pages.js";
import { allPackages, createAppFolder, installOwnPackage } from "../support/app-folder.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { installFixture } from "../support/matrix/install-fixture.js";
import { hasPgBouncer, type PgBouncer, startPgBouncer } from "../support/pgbouncer.js";
import { waitUntil } from "../support/wait-until.js";

vi.setConfig({ testTimeout: 600_000 });

/**
 * Files that the documented recipe imports, and test entry points, including one for its cron
 * handler.
 */
const FILES: Readonly<Record<string, string>> = {
  "queue.ts": `import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";
const report = defineJob({ payload: z.object({ reportId: z.string() }) });
export const queue = createQueue({ jobs: defineJobs({ report }) });`,
  "handlers.ts": `export const handlers = { report: async ({ step, commit }) => {
  await step.sleep("breathe", new Date(Date.now() + 200));
  await commit((tx) => tx.execute("select 1"));
} };`,
  // Keeps the pool and drain of the first request in module scope.
  "kept.ts": `import { drizzle } from "drizzle-orm/node-postgres";
import { createDrain } from "drizzle-queue/drain";
import pg from "pg";
import { queue } from "./queue";
let db, drain;
export default {
  async fetch(request, env) {
    db ??= drizzle(new pg.Pool({ connectionString: env.HYPERDRIVE.connectionString, maxUses: 1 }));
    drain ??= createDrain({ queue, db, handlers: { report() {} }, maxDuration: { seconds: 20 } });
    await queue.enqueueNow(db, "report", { reportId: "a" });
    return Response.json(await drain.now());
  },
};`,
  // Simulates a database over HTTP: each response depends on a timer owned by the calling request.
  "waits.ts": `import { queue } from "./queue";
let status;
const db = {
  async execute() {
    await scheduler.wait(30);
    return [{ job: JSON.stringify({ id: 1, name: "report", key: null, status, has_result: true }) }];
  },
};
export default {
  async fetch(request) {
    status = new URL(request.url).pathname.slice(1);
    const timeout = { milliseconds: status === "done" ? 3_000 : 10 };
    const end = await queue.waitForJob(db, { id: 1, name: "report" }, { timeout });
    return new Response(end?.status ?? "timed out");
  },
};`,
  "entry.ts": `import recipe from "./worker";
export default {
  async fetch(request, env) {
    if (!request.url.endsWith("/cron")) return recipe.fetch(request, env);
    await recipe.scheduled({}, env);
    return new Response("done");
  },
};`,
};

const { path, text } = readPage("docs/guide/serverless.md");
const [, section = ""] = text.split("\n## Cloudflare\n");
const [recipe] = codeBlocks({ path, text: section.split("\n## ")[0] ?? "" });

/** The fixture installs workerd only for Linux x64. */
const isLinux = process.platform === "linux" && process.arch === "x64";

let folder: string;
let database: TestDatabase;
let bouncer: PgBouncer | undefined;
let server: ChildProcess | undefined;

beforeAll(async () => {
  database = await createDatabase();
  // PgBouncer stands in for Hyperdrive, which also pools in transaction mode.
  if (hasPgBouncer()) bouncer = await startPgBouncer(database.url, 3);
  folder = createAppFolder(allPackages());
  await installOwnPackage(folder);
  if (isLinux) installFixture("test/package/workerd"); // Can exceed a test's timeout
  for (const [name, code] of Object.entries({ ...FILES, "worker.ts": recipe?.code ?? "" }))
    writeFileSync(join(folder, name), code);
}, 120_000);

afterEach(async () => {
  if (server?.exitCode === null) {
    server.kill();
    await once(server, "exit");
  }
  await database.pool.query("delete from queue_jobs");
});

afterAll(async () => {
  await bouncer?.stop();
  rmSync(folder, { recursive: true, force: true });
  await database.drop();
});

/** Bundles an app as wrangler does, leaving Node's built-in modules to the runtime. */
async function bundle(entry = "entry.ts", hasNodeModules = true): Promise<void> {
  const builtins = builtinModules.filter((name) => !name.startsWith("_"));
  await build({
    entryPoints: [join(folder, entry)],
    outfile: join(folder, "out.js"),
    bundle: true,
    format: "esm",
    conditions: ["workerd", "worker", "browser"],
    external: ["cloudflare:sockets", "node:*"],
    alias: Object.fromEntries(builtins.map((name) => [name, `node:${name}`])),
    banner: {
      js: hasNodeModules
        ? 'import { createRequire } from "node:module"; const require = createRequire("/worker.js");'
        : "",
    },
  });
}

/** Starts workerd with network access to localhost only, and returns its origin. */
async function start(date: string, flags: readonly string[]): Promise<string> {
  const hyperdrive = JSON.stringify({ connectionString: bouncer?.url ?? database.url });
  writeFileSync(
    join(folder, "config.capnp"),
    `using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = (
  services = [ (name = "main", worker = .app), (name = "internet", network = (allow = ["local"])) ],
  sockets = [ (name = "http", address = "127.0.0.1:0", http = (), service = "main") ],
);
const app :Workerd.Worker = (
  modules = [ (name = "worker", esModule = embed "out.js") ],
  compatibilityDate = "${date}",
  compatibilityFlags = ${JSON.stringify(flags)},
  bindings = [ (name = "HYPERDRIVE", json = ${JSON.stringify(hyperdrive)}) ],
);`,
  );
  const program = "node_modules/@cloudflare/workerd-linux-64/bin/workerd";
  const args = ["serve", "config.capnp", "--control-fd=3"];
  const stdio = ["ignore", "inherit", "inherit", "pipe"] as const;
  server = spawn(join(installFixture("test/package/workerd"), program), args, {
    cwd: folder,
    stdio: [...stdio],
  });
  let controlOutput = "";
  server.stdio[3]?.on("data", (data) => (controlOutput += data));
  const port = await waitUntil(
    "workerd is listening",
    () => /"port":(\d+)/.exec(controlOutput)?.[1],
  );
  return `http://127.0.0.1:${port}`;
}

test.skipIf(!isLinux).each([
  { date: "2026-11-01", flags: [] },
  // With this compatibility date, `setTimeout` returns a number.
  { date: "2025-09-15", flags: ["nodejs_compat"] },
])(
  "the Cloudflare recipe enqueues in a request and drains on a cron trigger (compatibility date $date)",
  async ({ date, flags }) => {
    await bundle();
    const origin = await start(date, flags);
    const response = await fetch(origin);
    expect(await response.json()).toMatchObject({ name: "report", created: true });
    const statuses = async () =>
      (await database.pool.query("select status from queue_jobs")).rows as unknown;
    expect(await statuses()).toEqual([{ status: "queued" }]);
    expect(await (await fetch(`${origin}/cron`)).text()).toBe("done");
    expect(await statuses()).toEqual([{ status: "done" }]);
  },
);

test.skipIf(!isLinux).each([
  { date: "2026-11-01", flags: [] },
  // This configuration has neither Node's modules nor its globals.
  { date: "2025-09-15", flags: [] },
])(
  "waitForJob works after the request of an earlier waitForJob has ended (compatibility date $date)",
  async ({ date, flags }) => {
    await bundle("waits.ts", false);
    const origin = await start(date, flags);
    expect(await (await fetch(`${origin}/queued`)).text()).toBe("timed out");
    expect(await (await fetch(`${origin}/done`)).text()).toBe("done");
  },
);

test.skipIf(!isLinux)("a drain created in one request can be reused in the next", async () => {
  await bundle("kept.ts");
  const origin = await start("2026-11-01", []);
  expect(await (await fetch(origin)).json()).toMatchObject({ done: 1 });
  expect(await (await fetch(origin)).json()).toMatchObject({ done: 1 });
});
