import { execFile, spawnSync } from "node:child_process";
import { mkdirSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import ts from "typescript";
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from "vitest";
import {
  DRIZZLE_KIT_BIN,
  DRIZZLE_MAJORS,
  type DrizzleMajor,
  NOTHING_TO_GENERATE,
  NOTHING_TO_PUSH,
  runNode,
} from "../../migrations/fixture-app.js";
import {
  allPackages,
  createAppFolder,
  installOwnPackage,
  writeAppFiles,
} from "../../support/app-folder.js";
import { createEmptyDatabase } from "../../support/database.js";
import { installFixture } from "../../support/matrix/install-fixture.js";

type Files = Readonly<Record<string, string>>;

/** For each Drizzle version, a folder with `node_modules`. The apps are its subfolders. */
const roots: Record<DrizzleMajor, string> = { "0.45": "", "1.0": "" };

beforeAll(async () => {
  roots["0.45"] = createAppFolder(allPackages().filter((name) => name !== "drizzle-queue"));
  roots["1.0"] = createAppFolder(["croner", "esbuild"]);
  const v1 = join(installFixture("test/support/matrix/drizzle-v1"), "node_modules");
  for (const name of ["drizzle-kit", "drizzle-orm", "pg", "zod"])
    symlinkSync(join(v1, name), join(roots["1.0"], "node_modules", name), "junction");
  for (const root of Object.values(roots)) await installOwnPackage(root);
});

afterAll(() => {
  for (const root of Object.values(roots)) rmSync(root, { recursive: true, force: true });
});

const config = (extra = "", schema = '"./src/db/schema.ts"'): string => `export default {
  schema: ${schema},
  dialect: "postgresql",
  dbCredentials: { url: process.env.DATABASE_URL },${extra && `\n  ${extra},`}
};
`;
const table = (name: string): string => `import { integer, pgTable } from "drizzle-orm/pg-core";

export const ${name} = pgTable("${name}", { id: integer().primaryKey() });
`;
const DRIZZLE = 'import { drizzle } from "drizzle-orm/node-postgres";\n';
const DB = `${DRIZZLE}export const db = drizzle("");\n`;
const BASE: Files = {
  "package.json": '{\n  "type": "module"\n}\n',
  "tsconfig.json": '{ "compilerOptions": { "module": "preserve" } }',
  "drizzle.config.ts": config(),
  "src/db/schema.ts": table("shop_posts"),
  // Importing this module would fail the command.
  "src/db/index.ts": `${DB}throw new Error("imported");\n`,
};

let appCount = 0;

/** An empty text omits that file of `BASE`. */
function createApp(files: Files = {}, major: DrizzleMajor = "0.45") {
  const folder = join(roots[major], `app-${++appCount}`);
  const write = (path: string, text: string): void => {
    mkdirSync(dirname(join(folder, path)), { recursive: true });
    writeFileSync(join(folder, path), text);
  };
  for (const [path, text] of Object.entries({ ...BASE, ...files })) if (text) write(path, text);
  const read = (path: string): string => readFileSync(join(folder, path), "utf8");
  const {
    DATABASE_URL: _url,
    NODE_ENV: _mode,
    npm_config_user_agent: _agent,
    ...env
  } = process.env;
  const cli = "../node_modules/drizzle-queue/dist/cli/main.js";
  return {
    folder,
    read,
    write,
    init: (...args: string[]) =>
      new Promise<{ code: unknown; output: string }>((resolve) => {
        execFile(process.execPath, [cli, "init", ...args], { cwd: folder, env }, (error, ...text) =>
          resolve({ code: error?.code ?? 0, output: text.join("") }),
        );
      }),
    kit: (command: string, url = "") =>
      runNode([`../node_modules/${DRIZZLE_KIT_BIN[major]}`, command], folder, {
        DATABASE_URL: url,
      }),
    contents: () =>
      readdirSync(folder, { recursive: true, withFileTypes: true }).map((entry) => {
        const path = join(entry.parentPath, entry.name);
        return [path, entry.isFile() && readFileSync(path, "utf8")];
      }),
  };
}

type App = ReturnType<typeof createApp>;

async function expectInit(app: App, ...args: string[]): Promise<string> {
  const result = await app.init(...args);
  expect(result).toEqual({ code: 0, output: result.output });
  return result.output;
}

/** Checks that init fails without changing a file, and returns its message. */
async function refusal(app: App, ...args: string[]): Promise<string> {
  const before = app.contents();
  const { code, output } = await app.init(...args);
  expect({ code, output }).toEqual({ code: 2, output });
  expect(app.contents()).toEqual(before);
  return output;
}

async function openDatabase(setup: string) {
  const database = await createEmptyDatabase();
  onTestFinished(() => database.drop());
  await database.pool.query(setup);
  const has = async (name: string): Promise<boolean> =>
    (await database.pool.query("select to_regclass($1) as found", [name])).rows[0].found !== null;
  return { url: database.url, has };
}

describe.each(DRIZZLE_MAJORS)("with Drizzle %s", (major) => {
  it.each([
    ['tablesFilter: ["shop_*"]', "shop_queue_jobs", "queue_other"],
    ['tablesFilter: "shop_posts"', "queue_jobs", "queue_other"],
    [
      'schemaFilter: ["public"], entities: { roles: { provider: "supabase", include: ["none"] } }',
      "drizzle_queue.queue_jobs",
      "auth.users",
    ],
  ])("supports migrate and repeated pushes with %s", async (extra, jobs, foreign) => {
    const app = createApp({ "drizzle.config.ts": config(extra) }, major);
    expect(await expectInit(app)).toContain("npx drizzle-kit push\n  npx drizzle-queue dev");
    const setup = `create schema auth; create table ${foreign} (id int);
      create table shop_posts (id int primary key)`;

    const migrated = await openDatabase(setup);
    await app.kit("migrate", migrated.url);
    expect(await migrated.has(jobs)).toBe(true);

    const pushed = await openDatabase(setup);
    await app.kit("push", pushed.url);
    expect(await app.kit("push", pushed.url)).toContain(NOTHING_TO_PUSH);
    expect([await pushed.has(jobs), await pushed.has(foreign)]).toEqual([true, true]);
  });
});

describe("with drizzle-kit 0.x", () => {
  /** Returns an app whose only migration is dated in the future, and a database that has it. */
  async function createMigratedApp() {
    const app = createApp();
    await app.kit("generate");
    const journal = "drizzle/meta/_journal.json";
    app.write(journal, app.read(journal).replace(/"when": \d+/, '"when": 9000000000000'));
    const database = await openDatabase("select");
    await app.kit("migrate", database.url);
    return { app, database };
  }

  it("extends migrations that have no snapshot, for an existing and an empty database", async () => {
    const { app, database } = await createMigratedApp();
    rmSync(join(app.folder, "drizzle/meta/0000_snapshot.json"));
    expect(await expectInit(app)).toContain("npx drizzle-kit migrate");
    for (const { url, has } of [database, await openDatabase("select")]) {
      await app.kit("migrate", url);
      expect([await has("shop_posts"), await has("queue_jobs")]).toEqual([true, true]);
    }
  });

  it("leaves the app's pending changes to its next migration", async () => {
    const { app, database } = await createMigratedApp();
    app.write("src/db/schema.ts", table("shop_posts").replace("id:", "likes: integer(), id:"));
    expect(await expectInit(app)).toContain("in no migration yet");
    await app.kit("migrate", database.url);
    expect(await database.has("queue_jobs")).toBe(true);
    const [file] = /0002_\w+\.sql/.exec(await app.kit("generate")) ?? [];
    expect(app.read(`drizzle/${file}`)).toBe(
      'ALTER TABLE "shop_posts" ADD COLUMN "likes" integer;',
    );
  });

  it("leaves the migrations of another tool alone", async () => {
    const app = createApp({ "drizzle/001_posts.sql": "select 1;" });
    expect(await expectInit(app)).toContain("Move src/queue/tables.sql");
    expect(readdirSync(join(app.folder, "drizzle"))).toEqual(["001_posts.sql"]);
  });
});

describe("with drizzle-kit 1.0", () => {
  const major = "1.0";

  it("waits for the app's pending changes, and then adds one migration", async () => {
    const app = createApp({ "pnpm-lock.yaml": "#" }, major);
    await app.kit("generate");
    app.write("src/db/schema.ts", table("shop_posts").replace("id:", "likes: integer(), id:"));
    expect(await refusal(app)).toContain('ADD COLUMN "likes"');
    await app.kit("generate");
    expect(await expectInit(app)).toContain("pnpm exec drizzle-kit migrate");
    expect(await app.kit("generate")).toContain(NOTHING_TO_GENERATE);
    const database = await openDatabase("select");
    await app.kit("migrate", database.url);
    expect(await database.has("queue_jobs")).toBe(true);
  });

  it("changes nothing if drizzle-kit needs to ask about a rename", async () => {
    const app = createApp({}, major);
    await app.kit("generate");
    app.write("src/db/schema.ts", table("articles"));
    expect(await refusal(app)).toContain("Run `npx drizzle-kit generate` first");
  });
});

it("changes nothing in a dry run or a second run", async () => {
  const app = createApp();
  const before = app.contents();
  expect(await expectInit(app, "--dry-run")).toContain("Would create drizzle/0000_queue.sql");
  expect(app.contents()).toEqual(before);
  await expectInit(app, "--push");
  const after = app.contents();
  expect(await expectInit(app)).toContain("Nothing to do");
  expect(app.contents()).toEqual(after);
});

it("adopts tables that were added and migrated by hand", async () => {
  const schema = `import { createQueueTables } from "drizzle-queue/schema";
export const { queueJobs } = createQueueTables({ prefix: "bg_" });\n`;
  const app = createApp({ "src/db/schema.ts": schema });
  await app.kit("generate");
  expect(await refusal(app, "--prefix", "other_")).toContain("Omit --prefix");
  expect(await expectInit(app)).not.toContain("drizzle/");
  expect(app.read("src/db/schema.ts")).toBe(schema);
  expect(app.read("src/queue/index.ts")).toContain('tables: { prefix: "bg_" }');
});

it("recognises Supabase in an env file, and keeps CRLF, tabs and byte order marks", async () => {
  const windows = (text = ""): string =>
    `\uFEFF${text.replaceAll("\n", "\r\n").replaceAll("  ", "\t")}`;
  const app = createApp({
    ...Object.fromEntries(Object.entries(BASE).map(([path, text]) => [path, windows(text)])),
    ".env.local": "DATABASE_URL=postgres://user@db.example.supabase.co/postgres",
  });
  await expectInit(app, "--push");
  expect(app.read("package.json")).toBe(
    windows(`{
  "type": "module",
  "drizzle-queue": {
    "worker": "src/queue/worker.ts",
    "schema": "drizzle_queue"
  }
}\n`),
  );
  expect(app.read("drizzle.config.ts")).toBe(
    windows(config().replace('ql",', 'ql",\n  schemaFilter: ["public", "drizzle_queue"],')),
  );
  expect(app.read("src/db/schema.ts")).toMatch(/^\uFEFFimport \{ createQueueTables/);
  for (const path of ["src/db/schema.ts", "src/queue/handlers.ts"])
    expect(app.read(path)).not.toMatch(/[^\r]\n/);
});

it.each([
  ['"./src/tables"', "src/tables/posts.ts", "Created src/tables/queue.ts"],
  ['"./src/**/*.sql.ts"', "src/posts/posts.sql.ts", "Created src/posts/queue.sql.ts"],
  ['["src/auth.ts", "src/db/schema.ts"]', "src/auth.ts", "Updated src/db/schema.ts"],
])("adds the tables where the schema %s finds them", async (schema, file, change) => {
  const app = createApp({ "drizzle.config.ts": config("", schema), [file]: table("users") });
  expect(await expectInit(app, "--push")).toContain(change);
});

it.each(["init", "status", "worker"])(
  "%s names the missing packages, without a stack trace",
  async (command) => {
    const folder = createAppFolder(["croner", "esbuild", "drizzle-kit", "pg"]);
    onTestFinished(() => rmSync(folder, { recursive: true, force: true }));
    await installOwnPackage(folder);
    writeAppFiles(folder, { ...BASE, "package-lock.json": "{}" });
    const { stderr } = spawnSync(
      process.execPath,
      ["node_modules/drizzle-queue/dist/cli/main.js", command],
      {
        cwd: folder,
        encoding: "utf8",
        env: { ...process.env, DATABASE_URL: "postgres://127.0.0.1:1/unused" },
      },
    );
    expect(stderr).toContain("Run: npm install drizzle-orm@0.45 zod@4\n");
    expect(stderr).not.toContain("    at ");
  },
);

it("writes code that compiles, in each app's import style", async () => {
  const styles: [Files, string, string][] = [
    [
      { "src/page.ts": 'export { db } from "~/db";', "src/db/index.ts": DB },
      "src/queue/worker.ts",
      'import { db } from "~/db";',
    ],
    [
      {
        "tsconfig.json": '{ "compilerOptions": { "module": "nodenext" } }',
        "src/db/index.ts": "",
        "src/db.ts": `${DRIZZLE}const client = drizzle("");\nexport default client;`,
      },
      "src/queue/worker.ts",
      'import db from "../db.js";',
    ],
    [
      {
        "src/db/index.ts": `import { drizzle } from 'drizzle-orm/node-postgres'
import * as schema from './schema.ts'
export const orm = drizzle('', { schema })`,
      },
      "src/queue/worker.ts",
      "import { orm as db } from '../db/index.ts'\n",
    ],
    [
      { "tsconfig.json": "", "src/db/index.ts": "", "src/db/client.js": DB },
      "src/queue/worker.js",
      'import { db } from "../db/client.js";',
    ],
    ...["pg", "postgres"].map((driver): [Files, string, string] => [
      {
        "package.json": JSON.stringify({ type: "module", dependencies: { [driver]: "*" } }),
        "drizzle.config.ts": config('casing: "snake_case"').replace(
          "_URL",
          '_URL, ssl: process.env.CA ? { ca: process.env.CA } : "require"',
        ),
        "src/db/index.ts": "",
      },
      "src/queue/worker.ts",
      'import { db } from "./db";',
    ]),
  ];
  const apps: App[] = [];
  const workers: string[] = [];
  for (const [files, worker, line] of styles) {
    const app = createApp(files);
    await expectInit(app, "--push", "--prefix", "bg_");
    expect(app.read(worker)).toContain(line);
    apps.push(app);
    workers.push(join(app.folder, worker));
  }
  const source = fileURLToPath(new URL("../../../src", import.meta.url));
  const program = ts.createProgram(workers, {
    target: ts.ScriptTarget.ES2023,
    module: ts.ModuleKind.Preserve,
    strict: true,
    noEmit: true,
    noUnusedLocals: true,
    noUnusedParameters: true,
    verbatimModuleSyntax: true,
    allowImportingTsExtensions: true,
    checkJs: true,
    paths: {
      "~/*": [`${apps[0]?.folder}/src/*`],
      "drizzle-queue": [`${source}/index.ts`],
      "drizzle-queue/*": [`${source}/*/index.ts`],
    },
  });
  const errors = program
    .getSourceFiles()
    .filter(({ fileName }) => apps.some(({ folder }) => fileName.startsWith(folder)))
    .flatMap((file) => program.getSemanticDiagnostics(file))
    .map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, "\n"));
  expect(errors).toEqual([]);
});

it("finds the schema and the db in a .server folder", async () => {
  const app = createApp({
    "drizzle.config.ts": config("", '"./app/.server/db/schema.ts"'),
    "src/db/schema.ts": "",
    "src/db/index.ts": "",
    "app/.server/db/schema.ts": table("shop_posts"),
    "app/.server/db/index.ts": DB,
  });
  await app.init("--push");
  expect(app.read("app/.server/db/schema.ts")).toContain('export * from "drizzle-queue/schema"');
  expect(app.read("app/.server/queue/worker.ts")).toContain("createWorker");
});
