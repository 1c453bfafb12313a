/** The `db` that `init` writes for an app that exports none. */
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { findEnvFiles } from "../../../src/cli/project/env-files.js";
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

const URL = "postgres://ada:hunter2@127.0.0.1:1/app";
const ENV = { ".env": `APP_DB=${URL}\nDIRECT_URL=${URL}2\nDB_HOST=127.0.0.1\nDB_PASS=hunter2` };
const credentials = (code: string, before = ""): Files =>
  config(`dbCredentials: { ${code} }`, before);
const variable = (name: string): string => `\${process.env.${name}}`;
const recordedVariable = (): unknown =>
  JSON.parse(read("package.json"))["drizzle-queue"].urlVariable;

/** Returns the file on one line, followed by the output, neither of which may hold the secret. */
async function generate(files: Files, ...args: string[]): Promise<string> {
  enterApp({ ...ENV, ...files });
  const { errors, output } = await init(...args);
  expect(errors).toBe("");
  const text = (read("src/queue/db.ts") + output).replaceAll(/\s+/g, " ");
  expect(text).not.toContain("hunter2");
  return text;
}

test.each<[string, string, string?]>([
  ["Found no exported", 'const db = drizzle("");'],
  ["Found no exported", 'export const db = () => drizzle("");'],
  ["uses drizzle-orm/neon-http", 'export const db = drizzle("");', "neon-http"],
  ["not atomic", "export const db = drizzle({ client: sql });", "vercel-postgres"],
  ["single Client", "export const db = drizzle(new Client());"],
  ["needs useRuntimeConfig", "export const db = drizzle(useRuntimeConfig().url);"],
  [
    "needs cloudflare:workers",
    'import { env } from "cloudflare:workers";\nexport const db = drizzle(env.URL);',
  ],
])('writes a db, and says "%s" for %s', async (reason, code, adapter) => {
  expect(await generate(dbModule(code, adapter))).toMatch(new RegExp(`${reason}.*wrappers`));
  expect(read("src/queue/worker.ts")).toContain('import { db } from "./db";');
});

test("--new-db ignores the app's db, but keeps its driver", async () => {
  const files = dbModule(
    'export const db = drizzle(postgres("", { prepare: false }));',
    "postgres-js",
  );
  expect(await generate(files, "--new-db")).toMatch(/postgres-js.* url: .*prepare: false/);
});

test.each([
  ["process.env.APP_DB", "APP_DB"],
  ["env.APP_DB", "APP_DB"],
  ["process.env.POSTGRES_URL", "POSTGRES_URL"],
  ["settings.DATABASE_URL", undefined],
  ['process.env.DATABASE_URL ?? "postgres://" + process.env.DB_HOST', undefined],
  ["process.env.APP_DB ?? process.env.DIRECT_URL", undefined],
  ["settings.url", undefined],
])("uses the app's db on %s, and records %s", async (url, name) => {
  enterApp({ ...ENV, ...dbModule(`export const db = drizzle(${url});`) });
  await init();
  expect([existsSync("src/queue/db.ts"), recordedVariable()]).toEqual([false, name]);
});

test.each<[string, Files, string]>([
  ["unset", credentials('url: process.env["UNUSUAL"]!'), "UNUSUAL"],
  ["with a default", credentials(`url: process.env.PG_URL ?? "${URL}3"`), "PG_URL"],
  ["wrapped", credentials("url: env.APP_DB", "const env = { ...process.env };"), "APP_DB"],
  ["destructured", credentials("url: PG_URL", "const { PG_URL } = process.env;"), "PG_URL"],
  [
    "transformed",
    credentials("url", 'const url = process.env.APP_DB.replace(":1", ":2");'),
    "APP_DB",
  ],
  [
    "imported",
    {
      ...credentials("url", 'import { url } from "./url";'),
      "url.ts": "export const url = process.env.APP_DB;",
    },
    "APP_DB",
  ],
  [
    "not the app's",
    { ...credentials("url: process.env.DIRECT_URL"), ...dbModule("drizzle(process.env.APP_DB);") },
    "APP_DB",
  ],
  [
    "clear only in the app",
    {
      ...credentials("url: process.env.DIRECT_URL ?? process.env.APP_DB"),
      ...dbModule("drizzle(env.APP_DB);"),
    },
    "APP_DB",
  ],
  [
    "beside another service's",
    {
      ".env": `APP_DB=${URL}\nSITE_URL=http://localhost`,
      ...dbModule("drizzle(env.APP_DB); log(env.SITE_URL);"),
    },
    "APP_DB",
  ],
  ["a literal", credentials(`url: "${URL}3"`), "DATABASE_URL"],
  ["in literal parts", credentials('host: "localhost", password: "hunter2_X"'), "DATABASE_URL"],
  ["absent", config(""), "DATABASE_URL"],
])("names a variable for a URL that is %s", async (_, files, name) => {
  expect(await generate(files)).toContain(
    `connection: { connectionString: requireEnv("${name}"), }`,
  );
  expect(recordedVariable()).toBe(name);
});

test.each([
  [
    'host: process.env.DB_HOST ?? "localhost", port: Number(process.env.DB_PORT ?? 5433), user: "ada", password: process.env.SECRET || "hunter2"',
    'host: requireEnv("DB_HOST"), port: Number(process.env["DB_PORT"] || "5433"), user: "ada", password: requireEnv("SECRET")',
  ],
  [
    `url: \`postgres://${variable("DB_USER")}:hunter2@${variable("DB_HOST")}:5433/app\``,
    'host: requireEnv("DB_HOST"), port: 5433, user: requireEnv("DB_USER"), password: requireEnv("PGPASSWORD"), database: "app"',
  ],
])("connects with several variables for %s", async (code, expected) => {
  expect(await generate(credentials(code))).toContain(expected);
  expect(recordedVariable()).toBeUndefined();
});

test.each<[string, Files]>([
  ["DATABASE_REPLICA_URL, APP_DB", dbModule("drizzle(env.DATABASE_REPLICA_URL ?? env.APP_DB);")],
  ["APP_DB, READ_URL", dbModule("withReplicas(drizzle(env.APP_DB), [drizzle(env.READ_URL)]);")],
  ["DIRECT_URL, APP_DB", credentials("url: process.env.DIRECT_URL || process.env.APP_DB")],
  [
    "PROD_URL, APP_DB",
    credentials('url: process.env.STAGE === "live" ? process.env.PROD_URL : process.env.APP_DB'),
  ],
  [
    "LIVE_URL, APP_DB",
    credentials(
      "url: pick()",
      "function pick() { return process.env.LIVE_URL ?? process.env.APP_DB; }",
    ),
  ],
  [
    "DATABASE_URL, APP_DB",
    { ...credentials("url: process.env.APP_DB"), ...dbModule("drizzle(env.DATABASE_URL);") },
  ],
  ["APP_DB, RO", { ...credentials(`url: "${URL}"`), ".env": `APP_DB=${URL}\nRO=${URL}` }],
])("asks which of %s the worker uses, and takes the answer", async (names, files) => {
  enterApp({ ...ENV, ...files });
  expect(await init()).toMatchObject({
    code: 2,
    errors: expect.stringContaining(`Found ${names}. Pass --url-variable`),
  });
  expect(await init("--url-variable", "APP_DB")).toMatchObject({ code: 0 });
  expect(read("src/queue/db.ts")).toContain('connectionString: requireEnv("APP_DB"),');
});

test.each([
  ['export const pgDb = connect("");', "{ pgDb as db }"],
  ['export default connect("");', "db"],
])("finds the db if drizzle is renamed, in %s", async (code, clause) => {
  enterApp({
    "src/db/index.ts": `import { drizzle as connect } from "drizzle-orm/node-postgres";\n${code}`,
  });
  await init();
  expect(read("src/queue/worker.ts")).toContain(`import ${clause} from "../db"`);
});

test("listens for errors on the pool and on each client", async () => {
  expect(await generate({})).toMatch(
    /\$client.*pool.on\("error".*on\("connect".* client.on\("error"/,
  );
});

test.each<[string | undefined, Files, string[]]>([
  [undefined, {}, []],
  [".env, .env.test", { ".env.test": "A=1" }, []],
  [".env.staging", { ".env.staging": "A=1" }, ["--env", ".env.staging"]],
])("names the env files if drizzle-kit reads others: %s", async (named, files, args) => {
  expect(/init read (.*?)\. drizzle-kit/.exec(await generate(files, ...args))?.[1]).toBe(named);
});

test("--url-variable chooses the variable", async () => {
  expect(await generate({}, "--url-variable", "MINE")).toContain('requireEnv("MINE")');
  expect(recordedVariable()).toBe("MINE");
});

test.each([
  ["server/.env", "drizzle-queue dev", [join("server", ".env"), ".env"]],
  [".env.dev", "drizzle-queue dev --env .env.dev", [".env"]],
])("dev reads %s if the config loads it", async (file, command, found) => {
  const loading = credentials("url: process.env.PG_URL", `process.env.PG_URL = "${URL}";`);
  const text = await generate({ ...loading, [file]: `PG_URL=${URL}` });
  expect([text.trim().split("npx ").at(-1), findEnvFiles("production")]).toEqual([command, found]);
});

test("avoids an alias that only a referenced tsconfig defines", async () => {
  const files = {
    "tsconfig.json": '{ "references": [] }',
    "src/a.ts": 'export * from "~/db/schema";',
  };
  expect(await generate(files)).toContain('from "../db/schema"');
});

const EXPORTED_DB = `import { drizzle } from "drizzle-orm/postgres-js";
export const db = drizzle(process.env.APP_DB);`;

test.each<[string, Files, string]>([
  ["./packages/data/src/schema.ts", {}, "packages/data/src"],
  ["packages/data/src", installed({ pg: "" }), "packages/data/src"],
  ["packages/*/src/schema.ts", {}, "packages/data/src"],
  ["packages/data/src/schema.ts", { "src/db.ts": EXPORTED_DB }, "src"],
])("finds the nearest db for the nested schema %s (%#)", async (schema, files, folder) => {
  enterApp({
    ...config(`schema: "${schema}"`),
    "packages/data/package.json": "{}",
    "packages/data/src/schema.ts": SCHEMA,
    "packages/data/src/db.ts": EXPORTED_DB,
    "packages/other/package.json": "{}",
    "packages/other/src/db.ts": EXPORTED_DB,
    ...files,
  });
  expect(await init("--dir", "queue")).toMatchObject({ code: 0 });
  expect(read("queue/worker.ts")).toContain(`import { db } from "../${folder}/db"`);
});

test.each([
  ["module", "", "4"],
  ["module", "3.3.0", "4"],
  ["commonjs", "", "3.4"],
  [undefined, "3.3.0", "3.4"],
])('an app of type %s with postgres "%s" is advised %s', async (type, postgres, advised) => {
  const manifest = JSON.stringify({ type, dependencies: { postgres } });
  enterApp({ ...installed({ postgres }), "package.json": manifest });
  const { errors, output } = await init();
  expect(errors + output).toContain(`npm install postgres@${advised}`);
});

test.each<[string, Files, string]>([
  ['casing: "snake_case"', {}, 'schema, casing: "snake_case",'],
  [
    'schema: ["src/db/a-b.ts", "src/db/c.ts"]',
    { "src/db/a-b.ts": SCHEMA, "src/db/c.ts": SCHEMA },
    "schema: { ...aBSchema, ...cSchema, }",
  ],
  [
    'schema: "src/t/**/*.ts"',
    { "src/t/a/schema.ts": SCHEMA },
    'import * as schema from "../t/a/schema"',
  ],
  [
    'schema: "src/t"',
    { "src/t/a.ts": SCHEMA, "src/t/index.ts": 'export * from "./a";' },
    'import * as schema from "../t"',
  ],
])("passes the schema for { %s }", async (properties, files, expected) => {
  expect(await generate({ ...config(properties), ...files })).toContain(expected);
});

test("names a tsconfig in UTF-16 that hides an alias of the app's db", async () => {
  enterApp({
    "tsconfig.json": '{ "references": [{ "path": "./tsconfig.app.json" }] }',
    ...dbModule('import { url } from "@/env";\nexport const db = drizzle(url);'),
  });
  writeFileSync("tsconfig.app.json", "\uFEFF{}", "utf16le");
  expect((await init()).errors).toContain("tsconfig.app.json is in UTF-16");
});
