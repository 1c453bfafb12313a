/** The files that `init` writes. `init.heavy.test.ts` also runs drizzle-kit on them. */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import process from "node:process";
import { expect, onTestFinished, test } from "vitest";
import manifest from "../../../package.json" with { type: "json" };
import { readSources } from "../../../src/cli/init/app-files.js";
import { readAppPackage } from "../../../src/cli/init/app-package.js";
import { type History, placeLast, readHistory } from "../../../src/cli/init/history.js";
import { chooseNextStep } from "../../../src/cli/init/next-step.js";
import { formatInstall } from "../../../src/cli/project/packages.js";
import { REQUIREMENTS } from "../../../src/cli/project/versions.js";
import {
  config,
  dbModule,
  enterApp,
  type Files,
  init,
  installed,
  read,
  SCHEMA,
} from "./init-app.js";

const DB = dbModule('export const db = drizzle("");');
const BULLMQ = 'import { Queue } from "bullmq";';

test("init adds the tables and a worker once, under the app's table prefix", async () => {
  enterApp({ ...DB, ...config('tablesFilter: ["shop_*"]') });
  expect((await init("--dry-run")).output).toContain("Would create src/queue/worker.ts");
  expect([read("src/db/schema.ts"), existsSync("src/queue")]).toEqual([SCHEMA, false]);

  expect(await init()).toMatchObject({ code: 0, errors: "" });
  const schema = read("src/db/schema.ts");
  expect(schema).toMatch(/shop_posts[^]+createQueueTables\(\{ prefix: "shop_queue_" \}\)/);
  expect(read("src/queue/worker.ts")).toContain("export const worker = createWorker(");
  expect(JSON.parse(read("package.json"))["drizzle-queue"]).toEqual({
    worker: "src/queue/worker.ts",
    prefix: "shop_queue_",
  });

  expect((await init()).output).toContain("Nothing to do");
  expect(read("src/db/schema.ts")).toBe(schema);
});

test.each<[string, Files]>([
  ["needs PostgreSQL", config('dialect: "mysql"')],
  ["pass --config", { "drizzle.config.ts": "" }],
  [
    "Found packages/db/drizzle.config.ts",
    { "drizzle.config.ts": "", "packages/db/drizzle.config.ts": "//" },
  ],
  ["Choose one with --db", { ...DB, "src/replica.ts": DB["src/db/index.ts"] ?? "" }],
  [
    "Pass --url-variable",
    config(
      "dbCredentials: { url: isProd() ? process.env.PROD_URL : process.env.DEV_DB_URL }",
      "const isProd = () => false;",
    ),
  ],
  ["Pass --url-variable", dbModule("drizzle(isProd() ? env.PROD_URL : env.DEV_DB_URL);")],
  ["Pass --db", config('driver: "pglite"')],
  ["init overwrites nothing", { "src/queue/worker.ts": 'import "drizzle-queue/worker";' }],
  ["Found src/queue/db.ts", { "src/queue/db.ts": 'import "drizzle-queue/schema";' }],
  ["a worker of drizzle-queue", { "src/queue.ts": BULLMQ, "src/job-queue/worker.ts": BULLMQ }],
  ["Pass another --prefix", { "src/db/schema.ts": SCHEMA.replace("shop_posts", "queue_jobs") }],
  ["tablesFilter excludes", config('tablesFilter: ["!queue_*"]')],
  ["Set schemaFilter:", config('schemaFilter: ["app"].slice()')],
  ["Pass --schema-file", config('schema: "src/missing.ts"')],
  ["--env <file>", config("", 'throw new Error("Invalid variables");')],
  ["ada:***@host", config("", 'throw new Error("postgres://ada:secret@host");')],
  ["npm install -D drizzle-kit@0.31", installed({ "drizzle-kit": "0.30.6" })],
  ["drizzle-kit@1.0.0-rc.5", installed({ "drizzle-kit": "", "drizzle-orm": "1.0.0-rc.5" })],
  [
    "npm install drizzle-orm@0.45 drizzle-kit@0.31 zod@3.25 pg@8",
    installed({ "drizzle-orm": "0.36.0", "drizzle-kit": "0.28.0", zod: "3.9.0", pg: "" }),
  ],
])('init changes nothing, and says "%s"', async (message, files) => {
  enterApp(files);
  const before = [readSources(), read("package.json")];
  expect(await init()).toMatchObject({ code: 2, errors: expect.stringContaining(message) });
  expect([readSources(), read("package.json")]).toEqual(before);
});

test("the example greets a name more than once, and its worker runs user schedules", async () => {
  enterApp(DB);
  await init();
  expect(read("src/queue/index.ts")).not.toContain("idempotencyKey:");
  expect(read("src/queue/worker.ts")).toContain("createWorker({ queue, db, handlers });");
});

test.each<[boolean, Files, string[]]>([
  [true, {}, []],
  [false, {}, ["--schema", "jobs"]],
  [false, { "src/db/schema.ts": 'export * from "drizzle-queue/schema";' }, []],
])("init offers --schema only for new tables in public (%#)", async (isOffered, files, args) => {
  enterApp(files);
  const { code, output } = await init(...args);
  expect([code, output.includes("--schema")]).toEqual([0, isOffered]);
});

test.each([
  ["0.31.5", true],
  ["0.31.6", true],
  ["0.31.7", false],
])("init warns of drizzle-kit %s: %s", async (version, warns) => {
  enterApp(installed({ "drizzle-kit": version }));
  const { code, output } = await init();
  expect([code, output.includes("drizzle-kit@~0.31.7")]).toEqual([0, warns]);
});

test("the next steps run on Bun if init does", () => {
  enterApp({ "bun.lock": "#" });
  expect(readAppPackage().exec).toBe("bunx");
  process.versions["bun"] = "1.3.0";
  onTestFinished(() => void delete process.versions["bun"]);
  expect(readAppPackage().exec).toBe("bunx --bun");
});

test("the queue goes into the fixed prefix of a schema glob", async () => {
  enterApp({ ...config('schema: "./src/**/*.model.ts"'), "src/modules/a/a.model.ts": SCHEMA });
  expect((await init("--dry-run")).output).toContain("Would create src/queue/worker.ts");
});

test("what the config prints stays out of --json", async () => {
  enterApp(config("", 'process.stdout.write("Loaded .env");'));
  const { output, errors } = await init("--json");
  expect([JSON.parse(output).dryRun, errors]).toEqual([false, expect.stringContaining("Loaded")]);
});

test("init only warns of versions that may work", async () => {
  enterApp({ ...DB, ...installed({ pg: "8.10.0", "drizzle-orm": "1.0.0-beta.22" }) });
  expect(await init()).toMatchObject({
    code: 0,
    output: expect.stringContaining("drizzle-orm@1.0.0-rc.4 pg@8"),
  });
});

test.each(["drizzle-orm", "zod", "pg", "postgres"] as const)(
  "the oldest %s is that of package.json",
  (name) => {
    expect(REQUIREMENTS[name].oldest).toBe(/[\d.]+/.exec(manifest.peerDependencies[name])?.[0]);
  },
);

test.each<[string, string, Files]>([
  ["bun add zod", "src", { "bun.lock": "#" }],
  [
    "yarn add zod",
    "src",
    { "package.json": '{ "packageManager": "yarn@4.0.0" }', "package-lock.json": "{}" },
  ],
  ["yarn add -W zod", ".", { "package.json": '{ "workspaces": [] }', "yarn.lock": "#" }],
  ["pnpm add -w zod", ".", { "pnpm-workspace.yaml": "#" }],
  ["npm install zod", "src", { "pnpm-lock.yaml": "#", "src/package-lock.json": "{}" }],
])("the install command is %s in %s", (command, folder, files) => {
  enterApp(files);
  process.chdir(folder);
  expect(formatInstall(["zod"])).toBe(command);
});

test("init finds a config that only a script names", async () => {
  enterApp({
    "drizzle.config.ts": "",
    "db/kit.json": '{ "dialect": "postgresql", "schema": "src/db/schema.ts" }',
    "package.json": '{ "scripts": { "db:push": "drizzle-kit push --config=./db/kit.json" } }',
  });
  expect((await init()).output).toContain("npm run db:push");
});

test.each([
  ["UTF-16", Buffer.from(`\uFEFF${SCHEMA}`, "utf16le")],
  ["Windows-1252", Buffer.from(`// Größe\n${SCHEMA}`, "latin1")],
])("init refuses to edit a file in %s", async (encoding, bytes) => {
  enterApp();
  writeFileSync("src/db/schema.ts", bytes);
  expect((await init()).errors).toMatch(new RegExp(`schema.ts is not in UTF-8, .*${encoding}`));
  expect(readFileSync("src/db/schema.ts")).toEqual(bytes);
});

const PUSH = { "db:push": "drizzle-kit push" };
const MIGRATOR = 'import { migrate } from "drizzle-orm/node-postgres/migrator";';

test.each<[string, History, Files, string?]>([
  ["npx drizzle-kit push", "none", {}],
  ["npm run db:push", "none", PUSH],
  ["npx drizzle-kit migrate", "snapshots", PUSH],
  ["npx drizzle-kit migrate", "no snapshots", {}],
  ["npx drizzle-kit migrate", "snapshots", PUSH, MIGRATOR],
  ["npm run db:migrate", "none", { ...PUSH, "db:migrate": "dotenv -- drizzle-kit migrate" }],
  ["npm run db:migrate", "no snapshots", { ...PUSH, "db:migrate": "tsx migrate.ts" }],
  ["npx drizzle-kit migrate", "snapshots", { "migrate:prod": "drizzle-kit migrate" }],
  ["npx drizzle-kit migrate", "snapshots", { migrate: "drizzle-kit migrate --config other.ts" }],
  [
    "# Apply your migrations as usual, with start.ts",
    "snapshots",
    {},
    `${MIGRATOR} migrate(db, { migrationsTable: "log" });`,
  ],
])(
  "the next step is `%s` with the history %j and the scripts %j",
  (command, history, scripts, code = "") => {
    enterApp({ "package.json": JSON.stringify({ scripts }), "start.ts": code });
    const project = {
      app: readAppPackage(),
      configFile: "drizzle.config.ts",
      config: { dbCredentials: {} },
      sources: readSources(),
    };
    const step = chooseNextStep(project, history);
    expect(step.command).toBe(command);
    const advice = [command, ...step.notes].join();
    expect(advice.includes("can drop tables")).toBe(advice.includes("push"));
  },
);

test.each<[History, Files]>([
  ["none", { "out/meta/_journal.json": '{ "entries": [] }', "out/seed.sql": ";" }],
  ["no snapshots", { "out/meta/_journal.json": '{ "entries": [{}] }', "out/0000_a.sql": ";" }],
  ["foreign", { "out/001_a.sql": ";" }],
])("the history is %j for %j", (history, files) => {
  enterApp(files);
  expect(readHistory("out")).toBe(history);
});

test("a migration of drizzle-kit 1.0 follows one that is dated in the future", () => {
  enterApp({ "out/29990101000000_a/migration.sql": ";" });
  const change = {
    path: "out/20260101000000_queue/migration.sql",
    text: "",
    action: "create",
  } as const;
  expect(placeLast(change, "out").path).toBe("out/29990101000001_queue/migration.sql");
});

const workerPath = (): unknown => JSON.parse(read("package.json"))["drizzle-queue"].worker;

test.each([
  ["src/queue/index.ts", "src/job-queue"],
  ["src/queue/index.js", "src/job-queue"],
  ["src/queue/worker.ts", "src/job-queue"],
  ["src/queue/emails/send.ts", "src/job-queue"],
  ["src/queue.ts", "src/job-queue"],
  ["src/queue.mjs", "src/job-queue"],
  ["src/queues/index.ts", "src/queue"],
])("if %s belongs to another library, init writes to %s", async (path, folder) => {
  enterApp({ ...DB, [path]: BULLMQ });
  expect(await init()).toMatchObject({ code: 0, errors: "" });
  expect([workerPath(), read(path)]).toEqual([`${folder}/worker.ts`, BULLMQ]);
});

test.each([
  ["packages/db", "index.ts", "packages/db/schema.ts", "packages/db/queue"],
  ["packages/db", "index.ts", "packages/db/*.ts", "packages/db/queue"],
  ["packages/db", "src/index.ts", "packages/db/schema.ts", "packages/db/src/queue"],
  ["packages/database", "db/index.ts", "packages/database/schema.ts", "packages/database/queue"],
  ["packages/db", "", "packages/db/schema.ts", "packages/db/queue"],
  ["packages/db", "index.ts", "packages/db/**/*.ts", "queue"],
  ["packages/db", "", "packages/*/schema.ts", "queue"],
])(
  "at a workspace's root, with the package %s, the db '%s' and the schema %s, init writes to %s",
  async (home, db, schema, folder) => {
    enterApp({
      ...config(`schema: "${schema}"`),
      "src/db/schema.ts": "",
      [`${home}/package.json`]: "{}",
      [`${home}/schema.ts`]: SCHEMA,
      ...(db && { [`${home}/${db}`]: DB["src/db/index.ts"] ?? "" }),
    });
    expect(await init()).toMatchObject({ code: 0, errors: "" });
    expect(workerPath()).toBe(`${folder}/worker.ts`);
  },
);

test.each([
  ['url: "postgres://ada@ep-a-pooler.eu-central-1.aws.neon.tech/app"', true],
  ['url: "postgres://ada@ep-a.eu-central-1.aws.neon.tech:5432/app"', true],
  ['host: "ep-a.eu-central-1.aws.neon.tech"', true],
  ['url: "postgres://ada:a.neon.tech@localhost/a.neon.tech"', false],
  ['url: "postgres://ada@aws-0.pooler.supabase.com:6543/app"', false],
])("with %s, init mentions prepareBehindProxy: %s, and never sets it", async (address, isNeon) => {
  enterApp({ ...DB, ...config(`dbCredentials: { ${address} }`) });
  expect((await init()).output.includes("prepareBehindProxy")).toBe(isNeon);
  expect(read("src/queue/index.ts")).not.toContain("prepareBehindProxy");
});

test.each([
  [{ dependencies: { postgraphile: "^5" } }, [], "drizzle_queue", /because PostGraphile serves/],
  [{ devDependencies: { postgraphile: "^4" } }, [], "drizzle_queue", /because PostGraphile serves/],
  [
    { dependencies: { postgraphile: "^5" } },
    ["--schema", "public"],
    "public",
    /Warning: PostGraphile/,
  ],
  [{ dependencies: { graphql: "^16" } }, [], "public", /To give them their own schema/],
])("with %j and the flags %j, init uses the schema %s", async (packages, flags, schema, note) => {
  enterApp({ ...DB, "package.json": JSON.stringify({ type: "module", ...packages }) });
  const { output } = await init(...flags);
  expect(JSON.parse(read("package.json"))["drizzle-queue"].schema ?? "public").toBe(schema);
  expect(output.replaceAll(/\s+/g, " ")).toMatch(note);
});
