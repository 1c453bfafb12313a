/** The `db` that `init` writes for an app that exports none. */
import { existsSync } from "node:fs";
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

const UNLESS_DEVELOPMENT = 'process.env["NODE_ENV"] !== "development"';

test.each([
  [", ssl: false", undefined, false],
  [', ssl: "verify-full"', "true", false],
  [
    ', ssl: isLive ? "require" : false',
    '(process.env["NODE_ENV"] === "production") ? { rejectUnauthorized: false } : false',
    false,
  ],
  [
    ", ssl: { rejectUnauthorized: isLive, ca: process.env.CA }",
    '{ rejectUnauthorized: (process.env["NODE_ENV"] === "production"), ca: process.env["CA"] }',
    false,
  ],
  [
    ', ssl: { ca: fs.readFileSync(".env").toString() }',
    '{ ca: readFileSync(".env").toString() }',
    false,
  ],
  [', ssl: { key: "hunter2" }', "true", true],
  [", ssl: [isLive].at(0)", UNLESS_DEVELOPMENT, true],
  [", ...(!isLive && { ssl: { rejectUnauthorized: false } })", "true", true],
  [", ...(isLive ? { ssl: true } : {})", UNLESS_DEVELOPMENT, true],
  [' + "?sslmode=require"', "true", true],
  [' + (isLive ? "?sslmode=require" : "")', UNLESS_DEVELOPMENT, true],
])("keeps the TLS of url%s", async (code, ssl, warns) => {
  const before = 'import fs from "node:fs"; const isLive = process.env.NODE_ENV === "production";';
  const text = await generate(credentials(`url: process.env.APP_DB${code}`, before));
  expect([/const ssl = (.*?);/.exec(text)?.[1], text.includes("Warning")]).toEqual([ssl, warns]);
});

test.each([
  ["postgres(process.env.APP_DB)", undefined],
  ["postgres(process.env.APP_DB, options)", "true"],
  ["new Pool(options)", "true"],
])("the config's unverified TLS does not weaken %s", async (client, ssl) => {
  const text = await generate({
    ...credentials("url: process.env.APP_DB, ssl: { rejectUnauthorized: false }"),
    ...dbModule(`drizzle(${client});`),
  });
  expect(/const ssl = (.*?);/.exec(text)?.[1]).toBe(ssl);
});

test.each<[string, boolean, ...string[]]>([
  ["drizzle(env.APP_DB)", false],
  ['drizzle(getEnv("APP_DB"), { schema: { ...a, ...b } })', false],
  ["drizzle({ connection: env.APP_DB })", false],
  ["drizzle({ connection: { url: env.APP_DB } })", false],
  ['drizzle(postgres(env.APP_DB ?? "", { max: 1 }))', false],
  ["const connectionString = env.APP_DB; drizzle(new Pool({ connectionString }))", false],
  ["drizzle(env.APP_DB)", true, "--url-variable", "DIRECT_URL"],
  ["drizzle(secure(env.APP_DB))", true],
  ["drizzle(env.APP_DB + suffix)", true],
  ["drizzle({ connection: optionsFor(env.APP_DB) })", true],
  ["drizzle(postgres(\nenv.APP_DB,\nisLive ? live : local\n))", true],
  ["drizzle(new Pool({ connectionString: env.APP_DB, ...options }))", true],
  ["assert(env.APP_DB); drizzle(pool)", true],
])("for %j, the config's TLS applies: %s", async (code, applies, ...args) => {
  const files = credentials('url: process.env.APP_DB, ssl: process.env.NODE_ENV === "production"');
  const text = await generate({ ...files, ...dbModule(code) }, ...args);
  expect(text.includes("const ssl")).toBe(applies);
});

test.each([
  ["postgres-js", "postgres(env.APP_DB)", undefined],
  ["postgres-js", 'postgres(env.APP_DB, { ssl: "allow" })', '"allow"'],
  ["postgres-js", 'postgres(env.APP_DB, { ssl: "prefer" })', '"prefer"'],
  ["postgres-js", "postgres(env.APP_DB, options)", "true"],
  ["node-postgres", 'new Pool({ ssl: "allow" })', "true"],
])("optional TLS is copied only from the app: %s, %s", async (adapter, client, ssl) => {
  const text = await generate({
    ...credentials('url: process.env.APP_DB, ssl: "allow"'),
    ...dbModule(`drizzle(${client});`, adapter),
  });
  expect(/const ssl = (.*?);/.exec(text)?.[1]).toBe(ssl);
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

test("keeps TLS that only the app's own code sets", async () => {
  expect(await generate(dbModule("drizzle(new Pool({ ssl: true }));"))).toContain(
    "const ssl = true;",
  );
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
  [
    "",
    {
      ...installed({ "drizzle-orm": "1.0.0" }),
      "src/r.ts": "export const relations = defineRelations({});",
    },
    "}, relations, });",
  ],
])("passes the schema for { %s }", async (properties, files, expected) => {
  expect(await generate({ ...config(properties), ...files })).toContain(expected);
});

const V1 = installed({ "drizzle-orm": "1.0.0-rc.6" });
const SCHEMA_IMPORTS = `import { defineRelations } from "drizzle-orm"; import * as schema from "./schema";`;
const COPIED_IMPORTS = `import { defineRelations } from "drizzle-orm"; import * as schema from "../db/schema";`;

test.each([
  ['import { relations } from "./r";', "relations", 'import { relations } from "../db/r";'],
  [
    'import { x, all as relations } from "@acme/db";',
    "relations",
    'import { all as relations } from "@acme/db";',
  ],
  ['import all, { x } from "../r.js";', "relations: all", 'import all from "../r.js";'],
  ['import * as all from ".";', "relations: all.relations", 'import * as all from "../db";'],
  [
    'import { a } from "@/a"; import { b } from "./b";',
    "relations: { ...a, ...b }",
    'import { a } from "@/a"; import { b } from "../db/b";',
  ],
  [SCHEMA_IMPORTS, "relations: defineRelations(schema)", COPIED_IMPORTS],
  [
    `${SCHEMA_IMPORTS} const tables = { ...schema };
    export const relations: Relations = defineRelations(tables, (r) => ({ posts: { a: r.one.posts({ optional: false }) } }));`,
    "relations",
    `${COPIED_IMPORTS} const tables = { ...schema }; const relations = defineRelations(tables, (r) => ({ posts: { a: r.one.posts({ optional: false }) } }));`,
  ],
])("on Drizzle 1.0, passes the relations of: %s", async (before, option, expected) => {
  const text = await generate({
    ...V1,
    ...dbModule(`${before}\nconst db = drizzle(process.env.APP_DB!, { ${option} }); use(db, x);`),
    "src/other.ts": "export const other = defineRelations({});",
  });
  expect(text).toContain(`"drizzle-orm/node-postgres"; ${expected} function requireEnv`);
  expect(text).toContain(`}, ${option}, });`);
  expect(text.includes("a copy of the relations")).toBe(expected.includes("defineRelations"));
});

test("on Drizzle 1.0, finds the relations that a factory is given", async () => {
  const factory = dbModule('export const connect = (relations) => drizzle("", { relations });');
  const defined = { "src/r.ts": "export const all: All = defineRelations<S>({});" };
  expect(await generate({ ...V1, ...factory, ...defined })).toContain("{ all as relations }");
});

test.each([
  'export const connect = (relations) => drizzle("", { relations });',
  'const relations = build("hunter2"); use(drizzle("", { relations }));',
])("on Drizzle 1.0, warns if it cannot copy the relations of: %s", async (code) => {
  const text = await generate({ ...V1, ...dbModule(code) });
  expect(text).toContain("Warning: your relations could not be copied");
});
