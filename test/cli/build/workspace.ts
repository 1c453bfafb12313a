/** Installs a small monorepo with a real package manager, without a registry. */
import { execFile } from "node:child_process";
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { writeAppFiles } from "../../support/app-folder.js";
import { getBuiltPackage } from "../../support/built-package.js";

const installed = fileURLToPath(new URL("../../../node_modules", import.meta.url));

/** The packages that the worker needs, with their dependencies. */
const PACKAGES: Readonly<Record<string, readonly string[]>> = {
  "drizzle-queue": [
    "@exodus/bytes",
    "croner",
    "dotenv",
    "get-tsconfig",
    "drizzle-orm",
    "zod",
    "postgres",
  ],
  "drizzle-orm": ["postgres"],
  "get-tsconfig": ["resolve-pkg-maps"],
  "resolve-pkg-maps": [],
  "@exodus/bytes": [],
  croner: [],
  dotenv: [],
  postgres: [],
  zod: [],
};
const UNUSED = /node_modules|\.(map|[cm]?ts|md)$|(mysql|sqlite|singlestore|gel)-core/;

/** Every planted secret contains this. */
export const SECRET = "planted4secret";
const KEY = `-----BEGIN PRIVATE KEY-----\n${SECRET}\n-----END PRIVATE KEY-----`;
const ACCOUNT = JSON.stringify({ type: "service_account", private_key: KEY });

const SOURCES = {
  ".npmrc": `//registry.invalid/:_authToken=${SECRET}`,
  "pnpm-workspace.yaml": "packages: [web, db]\nlinkWorkspacePackages: true",
  "db/.env.production": `WORD=${SECRET}`,
  "db/data/query.sql": "beside",
  "db/data/client.pem": KEY,
  "db/index.ts": `import { readFileSync } from "node:fs";
    import { drizzle } from "drizzle-orm/postgres-js";
    import { config } from "env-reader";
    config(__dirname + "/.env.production");
    export const read = (name: string) => readFileSync(__dirname + "/data/" + name, "utf8");
    export const db = drizzle(process.env.DATABASE_URL!);`,
  "web/.env": `MAIL_TOKEN=${SECRET}`,
  "web/.env.production": "VITE_FILE=file",
  "web/.env.local": `VITE_LOCAL=${SECRET}`,
  "web/settings.ini": SECRET.toUpperCase(),
  "web/tsconfig.json": `{ "compilerOptions": { "paths": { "@/*": ["./src/*"] } } }`,
  "web/templates/mail.html": "included",
  "web/templates/.env.local": `WORD=${SECRET}`,
  "web/templates/routes.ts": 'import "@/preload";',
  "web/templates/.npmrc": SECRET,
  "web/templates/notes.txt": `The value is ${SECRET}`,
  "web/src/messages/en.json": `{ "password": "computed" }`,
  "web/src/messages/project-1a2b.json": ACCOUNT,
  "web/public/locales/en/mail.json": "{}",
  "web/src/footer.txt": "traced",
  "web/src/account.json": ACCOUNT,
  "web/src/thread.mjs": `import { parentPort } from "node:worker_threads";
    import { z } from "zod";
    parentPort.postMessage(z.string().parse("thread"));`,
  "web/src/preload.ts": `import compiled from "../../db/compiled.cjs";
    globalThis.preloaded = compiled.word as string;`,
  "db/compiled.cjs": `exports.__esModule = true; exports.word = "preloaded";`,
  "web/src/broken.ts": "const a = ;",
  "web/src/worker.ts": `const { stack } = new Error();
    import { once } from "node:events";
    import { readFileSync } from "node:fs";
    import { Worker } from "node:worker_threads";
    import { createQueue, defineJob } from "drizzle-queue";
    import { createWorker } from "drizzle-queue/worker";
    import { z } from "zod";
    import { db, read } from "@acme/db";
    import { MAIL_TOKEN, ONLY_LATER } from "$env/static/private";
    import account from "./account.json" with { type: "json" };
    console.log("App loaded", globalThis.preloaded, stack);
    console.log("Public", process.env.NEXT_PUBLIC_SHELL, import.meta.env.VITE_FILE);
    export const load = (path: string) => import(path);
    const translate = (locale: string) => import(\`@/messages/\${locale}.json\`);
    const render = (path: string) => readFileSync(path, "utf8");
    export const footer = readFileSync(__dirname + "/footer.txt");
    export const paths = { loadPath: "public/locales/{{lng}}/{{ns}}.json", output: "./scratch" };
    export const transport = { target: process.env.QUIET ? "pino-absent" : "pino-sink" };
    const queue = createQueue({ jobs: { mail: defineJob({ payload: z.object({}) }) } });
    async function mail() {
      const stopping = once(process, "SIGTERM");
      const [thread] = await once(new Worker(new URL("./thread.mjs", import.meta.url)), "message");
      const { password } = (await translate("en")).default;
      console.log("Job saw", password, read("query.sql"), render("templates/mail.html"), thread, account.type, MAIL_TOKEN, ONLY_LATER);
      await stopping;
      console.log("Job finished");
    }
    await queue.enqueueNow(db, "mail", {});
    export const worker = createWorker({ queue, db, handlers: { mail } });`,
};

/** Returns the folder of the app. The build's tools are above the checkout, except the tracer. */
export async function installWorkspace(folder: string, manager: string): Promise<string> {
  const locate = (names: readonly string[]): object =>
    Object.fromEntries(names.map((name) => [name, `file:${join(folder, "packages", name)}`]));
  for (const [name, needs] of Object.entries(PACKAGES)) {
    const from = name === "drizzle-queue" ? await getBuiltPackage() : join(installed, name);
    const to = join(folder, "packages", name);
    cpSync(from, to, { recursive: true, filter: (path) => !UNUSED.test(path.slice(from.length)) });
    const { version, type, main, exports, imports } = JSON.parse(
      readFileSync(join(to, "package.json"), "utf8"),
    );
    writeFileSync(
      join(to, "package.json"),
      JSON.stringify({ name, version, type, main, exports, imports, dependencies: locate(needs) }),
    );
  }
  // Like dotenv, it names files in the current folder.
  writeAppFiles(join(folder, "packages/env-reader"), {
    "package.json": `{ "name": "env-reader", "version": "1.0.0" }`,
    "index.js": `const path = require("path");
      exports.config = () => [path.resolve(process.cwd(), ".env"), path.resolve(process.cwd(), "settings.ini")];`,
  });
  writeAppFiles(join(folder, "packages/pino-sink"), {
    "package.json": `{ "name": "pino-sink", "version": "1.0.0" }`,
    "index.js": "",
  });
  const cwd = join(folder, "checkout");
  writeAppFiles(cwd, {
    ...SOURCES,
    "package.json": JSON.stringify({ workspaces: ["web", "db"] }),
    "db/package.json": JSON.stringify({
      name: "@acme/db",
      version: "1.0.0",
      exports: "./index.ts",
      dependencies: locate(["drizzle-orm", "env-reader"]),
    }),
    "web/package.json": JSON.stringify({
      name: "web",
      scripts: { deploy: `deploy ${SECRET}` },
      "drizzle-queue": { worker: "src/worker.ts" },
      dependencies: { "@acme/db": "*", ...locate(["drizzle-queue", "zod", "pino-sink"]) },
    }),
  });
  const cache = join(folder, "cache");
  const [program, ...args] =
    manager === "npm"
      ? ["npm", "install", "--install-links", "--no-audit", `--cache=${cache}`]
      : [
          process.execPath,
          join(installed, "pnpm/bin/pnpm.cjs"),
          "install",
          `--store-dir=${cache}`,
          "--config.update-notifier=false",
        ];
  await promisify(execFile)(program, [...args, "--offline", "--ignore-scripts"], {
    cwd,
    env: { PATH: process.env["PATH"], HOME: folder },
  });
  for (const name of ["esbuild", "acorn"]) linkTool(folder, name);
  return join(cwd, "web");
}

export function linkTool(folder: string, name: string): void {
  mkdirSync(join(folder, "node_modules"), { recursive: true });
  symlinkSync(join(installed, name), join(folder, "node_modules", name), "junction");
}
