import { rmSync, symlinkSync } from "node:fs";
import process from "node:process";
import { drizzle } from "drizzle-orm/node-postgres";
import { drizzle as drizzlePostgresJs } from "drizzle-orm/postgres-js";
import pg from "pg";
import { beforeEach, expect, test, vi } from "vitest";
import { getAppUrl } from "../../../src/cli/database/app-database.js";
import { describeDatabase } from "../../../src/cli/database/database-url.js";
import {
  announceDatabase,
  checkAppDatabase,
  type DatabaseOptions,
  findDatabase,
} from "../../../src/cli/database/find-database.js";
import { announceEnvFiles, readEnvironment } from "../../../src/cli/project/environment.js";
import { createAppFolder, writeAppFiles } from "../../support/app-folder.js";

let printed = "";
beforeEach(() => {
  const [original, folder] = [process.cwd(), createAppFolder([])];
  process.chdir(folder);
  for (const [name, value] of Object.entries(process.env))
    if (/^(NODE_ENV|DATABASE_URL)=|=postgres/.test(`${name}=${value}`)) vi.stubEnv(name, undefined);
  printed = "";
  const write = vi.spyOn(process.stderr, "write").mockImplementation((text) => {
    printed += String(text);
    return true;
  });
  return () => {
    write.mockRestore();
    vi.unstubAllEnvs();
    process.chdir(original);
    rmSync(folder, { recursive: true });
  };
});

const [A, B] = ["postgres://u:secret@h/a", "postgres://u:secret@h/b"];
type Case = DatabaseOptions & { readonly shell?: Record<string, string>; readonly config?: string };

function find(env: string, { shell = {}, config = "", ...options }: Case): string {
  writeAppFiles(".", { ".env": env, "drizzle.config.ts": config });
  for (const [name, value] of Object.entries(shell)) vi.stubEnv(name, value);
  const database = findDatabase(options, readEnvironment(options));
  announceDatabase(options, database);
  return database.url;
}

test.each<[string, Case, string]>([
  [`POSTGRES_URL=${A}`, {}, "POSTGRES_URL in .env"],
  ["", { shell: { NUXT_DATABASE_URL: A } }, "NUXT_DATABASE_URL"],
  [`PG=${A}`, { config: "env.PG", env: [".env"], shell: { DATABASE_URL: B, PG: B } }, "PG in .env"],
  [`PG=${A}\nTEST_PG=${B}`, { isReadOnly: true }, "PG in .env"],
  [`PG=${A}\nOTHER=${B}`, { config: "env.PG" }, "PG in .env"],
  [`DATABASE_URL=${A}`, { urlVariable: "PG", env: [".env"] }, "DATABASE_URL in .env"],
  [
    `DATABASE_URL=${A}`,
    { urlVariable: "PG", env: [".env"], shell: { PG: B }, importsApp: true },
    "DATABASE_URL in .env",
  ],
  [`DATABASE_URL=${B}\nPG=${A}`, { urlVariable: "PG", env: [".env"] }, "PG in .env"],
  [`DIRECT_URL=postgres://o@h:1/a\nPOSTGRES_URL=${A}`, {}, "POSTGRES_URL in .env"],
  [`DATABASE_URL=${A}\nPG=${B}`, {}, "DATABASE_URL in .env"],
  [`PG=${B}`, { shell: { DATABASE_URL: A }, config: "env.PG" }, "DATABASE_URL"],
  [`DATABASE_URL=${B}\nPG=${A}`, { urlVariable: "PG" }, "PG in .env"],
  [`PG=${A}`, { urlVariable: "PG", shell: { DATABASE_URL: B }, isReadOnly: true }, "PG in .env"],
  [
    `PG=${A}`,
    { urlVariable: "PG", shell: { DATABASE_URL: B }, hasVariableFlag: true },
    "PG in .env",
  ],
  [
    `POSTGRES_URL=${A}`,
    { env: [".env"], shell: { DATABASE_URL: B }, importsApp: true },
    "POSTGRES_URL in .env",
  ],
  [
    `WAREHOUSE=${B}`,
    { env: [".env"], shell: { DATABASE_URL: A }, importsApp: true },
    "DATABASE_URL",
  ],
  [`PG=${B}`, { urlVariable: "PG", url: A }, "--url"],
])("with %j in .env and %j, uses and names %s", (env, options, source) => {
  expect(find(env, options)).toBe(A);
  expect(printed).toContain(`Using u@h/a, from ${source}.\n`);
  expect(printed).not.toContain("secret");
});

test.each([
  ["u@ep-a-pooler.aws.neon.tech/db", "u@ep-a.aws.neon.tech/db"],
  ["postgres.a@aws-0.pooler.supabase.com:6543/postgres", "postgres@db.a.supabase.co/postgres"],
])("%s and %s are one database", (pooled, direct) => {
  expect(
    find(`PG_2=postgres://${direct}\nPG=postgres://${pooled}`, { config: "env.PG_2" }),
  ).toContain(pooled);
});

test.each<[string, Case, string]>([
  [
    `ONE=${A}\nTWO=${B}`,
    {},
    "u@h/a, from ONE in .env\n  u@h/b, from TWO in .env\nPass --url-variable",
  ],
  [
    "A=postgres://u.a@x.pooler.supabase.com/p\nB=postgres://u.b@x.pooler.supabase.com/p",
    {},
    "several",
  ],
  [`DATABASE_URL=${A}\nPG=${B}`, { config: "process.env.PG" }, "several"],
  [`PG=${A}`, { urlVariable: "PG", shell: { DATABASE_URL: B } }, "several"],
  [`DATABASE_URL=${A}`, { urlVariable: "PG" }, ".env does not set PG."],
  [`PG=${A}`, { shell: { DATABASE_URL: "" } }, "DATABASE_URL is empty"],
  [`PG=${A}`, { urlVariable: "PG", shell: { PG: "" } }, "PG is empty"],
  ["", { env: [".env"], shell: { PG: A } }, "No database specified"],
  [`#DATABASE_URL=${B}\nPROD_DATABASE_URL=${A}`, {}, "Pass --url-variable"],
  [`PROD_URL=${A}`, { config: "isProd ? env.PROD_URL : env.DEV_URL" }, "Found only"],
  [`PG=${A}`, { config: "// env.PG" }, "Found only"],
  ["DB_HOST=h", {}, "not parts such as DB_HOST. Pass --url-variable"],
  [`TEST_DATABASE_URL=${A}`, {}, "No database specified"],
])("with %j in .env and %j, does not guess", (env, options, message) => {
  expect(() => find(env, options)).toThrow(message);
});

test.each([
  "u:77#77@h/a",
  "u:X77/k77?w@h/a",
  "u:77/77?c=d@h",
  "u:7@77/77?7@h/a",
  "u:77/77@h/a",
  "u:77?77@h/a",
  "u:77@77@h/a",
  "h:1,i:2/a?password=77@77",
])("the description of %s has no part of the password", (address) => {
  expect(describeDatabase(`postgres://${address}`)).not.toContain("77");
});

test.each<[Case, string]>([
  [{ url: A }, ""],
  [{ shell: { DATABASE_URL: A } }, ""],
  [{ env: [".env"] }, ""],
  [{ isReadOnly: true }, ""],
  [{}, "Using u@h/a, from DATABASE_URL in .env.\n"],
])("with --json and %j, prints %j", (options, text) => {
  find(`DATABASE_URL=${A}\nOTHER=${B}`, { ...options, isJson: true });
  expect(printed).toBe(text);
});

test.for<[string, string, string, string?]>([
  ["passes", `DATABASE_URL=${A}`, "postgres://other@h:5432/a"],
  ["passes", `DATABASE_URL=${A}\nQUEUE_URL=${B}`, B],
  ["passes", `WAREHOUSE=${A}`, B],
  ["warns", `DATABASE_URL=${A}`, "postgres://u@proxy/a"],
  ["stops", `DATABASE_URL=${A}`, "postgres://u@shell/a"],
  ["stops", `POSTGRES_URL=${A}`, B],
  ["passes", "DATABASE_URL=postgres://u@h/", "postgres://u@h/u"],
  ["warns", `DATABASE_URL=${A}`, "postgres://u@shell/a", "APP_URL"],
  ["warns", `DATABASE_URL=${A}`, "postgres://u@shell/jobs", "JOBS_URL"],
  ["stops", `DATABASE_URL=${A}`, "postgres://u@shell/a", "JOBS_URL"],
  ["stops", `JOBS_URL=${A}`, "postgres://u@shell/jobs", "JOBS_URL"],
])("a worker %s if its --env file has %j and its db %s", ([outcome, file, url, urlVariable]) => {
  writeAppFiles(".", { ".env": file });
  vi.stubEnv("APP_URL", "postgres://u@shell/a");
  vi.stubEnv("JOBS_URL", "postgres://u@shell/jobs");
  const options = { env: [".env"], urlVariable };
  let error = "";
  try {
    checkAppDatabase(options, readEnvironment(options), url);
  } catch (thrown) {
    error = String(thrown);
  }
  expect(error).toMatch(outcome === "stops" ? /Expected u@h\/a/ : /^$/);
  expect(printed.includes("Warning")).toBe(outcome === "warns");
});

test("reads the URL of a db that is built from parts", () => {
  const connection = { host: "h", port: 1, user: "u", password: "p@/", database: "a" };
  const client = new pg.Client(connection);
  for (const db of [
    drizzle({ connection }),
    drizzle({ client }),
    drizzlePostgresJs({ connection }),
  ])
    expect(getAppUrl(db)).toBe("postgres://u@h:1/a");
});

test.each([
  ["staging", undefined, "production", ".env.staging with NODE_ENV=staging.\n"],
  ["staging", undefined, "development", ".env.staging with NODE_ENV=staging.\n"],
  ["staging", "production", "production", ".env.production with NODE_ENV=production.\n"],
  ["development", undefined, "production", ".env.production with NODE_ENV=production. Ignored"],
  ["production", undefined, "development", ".env.development with NODE_ENV=development. Ignored"],
])("NODE_ENV is %s in .env, %s in the shell and %s by default", (file, shell, fallback, read) => {
  for (const mode of ["staging", "production", "development"])
    writeAppFiles(".", { ".env": `NODE_ENV=${file}`, [`.env.${mode}`]: "" });
  vi.stubEnv("NODE_ENV", shell);
  announceEnvFiles(readEnvironment({ defaultMode: fallback }));
  expect(printed).toContain(`Read .env, ${read}`);
});

test("an unreadable env file causes one warning, or an error if --env names it", () => {
  // Permissions would not stop root.
  symlinkSync(".env.local", ".env.local", "junction");
  expect(find(`POSTGRES_URL=${A}`, {})).toBe(A);
  expect(printed.match(/Skipped the env file \.env\.local/g)).toHaveLength(1);
  expect(() => readEnvironment({ env: [".env.local"] })).toThrow("Cannot read the env file");
});

test.each([
  [undefined, true],
  [[".env.staging"], false],
])("APP_ENV names an env file, and --env is %s: warns is %s", (env, warns) => {
  writeAppFiles(".", { ".env": "", ".env.staging": "" });
  vi.stubEnv("APP_ENV", "staging");
  announceEnvFiles(readEnvironment({ env }));
  expect(printed.includes("Pass --env .env.staging")).toBe(warns);
});
