import { readFileSync, rmSync } from "node:fs";
import process from "node:process";
// esbuild remembers the working directory in which it is first imported, also for later test files.
import "esbuild";
import { onTestFinished } from "vitest";
import { createAppFolder, writeAppFiles } from "../../support/app-folder.js";
import { runInProcess } from "../in-process.js";

export type Files = Readonly<Record<string, string>>;

export const SCHEMA = `import { integer, pgTable } from "drizzle-orm/pg-core";

export const posts = pgTable("shop_posts", { id: integer().primaryKey() });
`;

/** Packages that have nothing but a version. An empty version omits the package. */
export const installed = (versions: Files): Files =>
  Object.fromEntries(
    Object.entries(versions).map(([name, version]) => [
      `node_modules/${name}/package.json`,
      version && JSON.stringify({ version }),
    ]),
  );

export const config = (properties: string, before = ""): Files => ({
  "drizzle.config.ts": `${before}
export default { dialect: "postgresql", schema: "./src/db/schema.ts", ${properties} };`,
});

export const dbModule = (code: string, adapter = "node-postgres"): Files => ({
  "src/db/index.ts": `import { drizzle } from "drizzle-orm/${adapter}";\n${code}\n`,
});

const BASE: Files = {
  ...installed({
    "drizzle-queue": "0.5.0",
    "drizzle-orm": "0.45.0",
    "drizzle-kit": "0.31.0",
    zod: "4.0.0",
    pg: "8.11.0",
    postgres: "3.4.4",
  }),
  ...config("dbCredentials: { url: process.env.DATABASE_URL }"),
  "package.json": '{ "type": "module", "dependencies": { "pg": "8" } }',
  "tsconfig.json": '{ "compilerOptions": { "module": "preserve" } }',
  "src/db/schema.ts": SCHEMA,
};

/**
 * Makes a small Drizzle app without a `db` the working directory, until the test ends. An empty
 * text omits that file.
 */
export function enterApp(files: Files = {}): void {
  const [project, env] = [process.cwd(), process.env];
  const folder = createAppFolder([]);
  writeAppFiles(
    folder,
    Object.fromEntries(Object.entries({ ...BASE, ...files }).filter(([, text]) => text)),
  );
  process.chdir(folder);
  process.env = Object.fromEntries(
    Object.entries(env).filter(([name]) => !/^npm_|^PG|URL/.test(name)),
  );
  onTestFinished(() => {
    process.env = env;
    process.chdir(project);
    rmSync(folder, { recursive: true, force: true });
  });
}

export const init = (...args: string[]) => runInProcess(["init", "--push", ...args]);
export const read = (path: string): string => readFileSync(path, "utf8");
