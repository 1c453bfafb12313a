/** Finds the app's `db`, if it exports one that can run a worker. */
import { existsSync } from "node:fs";
import { UsageError } from "../command.js";
import { describeUtf16Configs } from "../loader/aliases.js";
import { findFrameworkImport } from "../loader/analyze.js";
import { findInstalled, isDeclared } from "../project/packages.js";
import { readCode, type Sources, toAppPath } from "./app-files.js";
import { isV1 } from "./app-package.js";

export interface DbModule {
  readonly path: string;
  /** What follows `import`, such as `{ db }` or `{ database as db }`. */
  readonly importClause: string;
}

export type Driver = "pg" | "postgres";

/** The app's own `db`, or the reason to write one. */
export type DbChoice =
  | { readonly module: DbModule; readonly driver: Driver | undefined }
  | { readonly module?: undefined; readonly driver: Driver; readonly reason: string };

export const DRIZZLE_ADAPTERS: Readonly<Record<Driver, string>> = {
  pg: "node-postgres",
  postgres: "postgres-js",
};
const DRIVERS: readonly Driver[] = ["pg", "postgres"];
const DRIVER_IMPORT = /\bdrizzle\b[^;"']*from\s*["']drizzle-orm\/([^"']+)["']/g;
const CANNOT_RUN_WORKERS = /http|proxy|data-api|aurora|effect|^prisma|^bun-sql|^postgres\/pglite/;
const SCRIPT_PATH = /(^|\/)(scripts?|migrat\w+|seed\w*|reset)\b/;

/** @throws {UsageError} If there are several databases, or `--db` names none that is usable. */
export async function chooseDb(
  sources: Sources,
  flags: { readonly db?: string; readonly "new-db"?: boolean },
): Promise<DbChoice> {
  if (flags["new-db"]) {
    if (flags.db !== undefined) throw new UsageError("Pass either --db or --new-db.");
    return { driver: chooseDriver(sources), reason: "You passed --new-db" };
  }
  if (flags.db !== undefined) return useModule(readNamedModule(flags.db));
  const usable: DbModule[] = [];
  let reason = "Found no exported database";
  for (const module of findModules(sources)) {
    const obstacle = await findObstacle(module.path);
    if (obstacle === undefined) usable.push(module);
    else reason = `${module.path} ${obstacle}`;
  }
  if (usable.length > 1)
    throw new UsageError(
      `Several files export a database: ${usable.map(({ path }) => path).join(", ")}. Choose one with --db <file>, or pass --new-db to give the worker its own.`,
    );
  return usable[0] ? useModule(usable[0]) : { driver: chooseDriver(sources), reason };
}

const useModule = (module: DbModule): DbChoice => ({
  module,
  driver: driversIn(readCode(module.path)).find((name) => findInstalled(name)),
});

/** Leaves out scripts, since importing one would run it. */
const findModules = (sources: Sources): DbModule[] =>
  [...sources].flatMap(([path, code]) => {
    const isCandidate = adaptersOf(code).length > 0 && !SCRIPT_PATH.test(path);
    const importClause = isCandidate ? findImportClause(code) : undefined;
    return importClause === undefined ? [] : { path, importClause };
  });

function readNamedModule(file: string): DbModule {
  if (!existsSync(file)) throw new UsageError(`--db: file not found: ${file}.`);
  const code = readCode(file);
  const importClause = findImportClause(code);
  const obstacle = findAdapterObstacle(code);
  if (importClause !== undefined && obstacle === undefined)
    return { path: toAppPath(file), importClause };
  throw new UsageError(
    `${file} ${obstacle ?? "has no `export const db = drizzle(…)`"}. Name another module, or pass --new-db instead to give the worker its own db.`,
  );
}

function findAdapterObstacle(code: string): string | undefined {
  const adapters = adaptersOf(code);
  return adapters.length > 0 && adapters.every((name) => CANNOT_RUN_WORKERS.test(name))
    ? `uses drizzle-orm/${adapters[0]}, which cannot run a worker`
    : undefined;
}

function findClientObstacle(code: string): string | undefined {
  if (/Pool\(/.test(code)) return undefined;
  const adapter = adaptersOf(code).join();
  if (adapter === "vercel-postgres" && !isV1("drizzle-orm"))
    return "uses @vercel/postgres without createPool(), so its transactions are not atomic";
  return adapter !== "postgres-js" && /\bnew (pg\.)?Client\(/.test(code)
    ? "uses a single Client, which cannot run a worker"
    : undefined;
}

async function findObstacle(path: string): Promise<string | undefined> {
  const code = readCode(path);
  const obstacle = findAdapterObstacle(code) ?? findClientObstacle(code);
  if (obstacle !== undefined) return obstacle;
  // A function that is called but neither imported nor declared is a framework's auto-import.
  const autoImport = code
    .match(/(?<![.\w])use[A-Z]\w+(?=\()/g)
    ?.find((name) => !new RegExp(String.raw`function ${name}|\b${name}\b(?!\()`).test(code));
  const needed = autoImport ?? (await findFrameworkImport(path));
  // The import may be an alias of that config, and the worker could then use the app's own db.
  const [cause] = needed === autoImport ? [] : describeUtf16Configs([path]);
  if (cause !== undefined) throw new UsageError(`${cause} Then run init again.`);
  return needed && `needs ${needed}, which a worker cannot load`;
}

/** The code of the modules in which the running app connects to PostgreSQL. */
export const findConnectingCode = (sources: Sources): Sources =>
  new Map(
    [...sources].filter(
      ([path, code]) =>
        !SCRIPT_PATH.test(path) &&
        (adaptersOf(code).length > 0 || /\bfrom\s*["'](pg|postgres)["']/.test(code)),
    ),
  );

/** An undeclared driver belongs to another package, and may be absent in production. */
const chooseDriver = (sources: Sources): Driver =>
  [...findConnectingCode(sources).values()].flatMap(driversIn)[0] ??
  DRIVERS.find(isDeclared) ??
  "pg";

const adaptersOf = (code: string): string[] =>
  [...code.matchAll(DRIVER_IMPORT)].map(([, adapter = ""]) => adapter);

const driversIn = (code: string): Driver[] =>
  DRIVERS.filter((name) => adaptersOf(code).includes(DRIZZLE_ADAPTERS[name]));

function findImportClause(code: string): string | undefined {
  const drizzle = ["drizzle", ...(code.match(/(?<=\bdrizzle as )\w+/g) ?? [])].join("|");
  const call = String.raw`(?:await )?(?:${drizzle})\b`;
  const assigned = new RegExp(String.raw`^(?:export )?(?:const|let) (\w+)[^=;]*=\s*${call}`, "gm");
  const names = new Set([...code.matchAll(assigned)].map(([, name]) => name));
  // A `db` may also be cached or re-exported. A function of that name is a factory.
  if (!/\bdb\s*=\s*(async\b|cache\(|function\b|\([^)]*\)\s*(=>|:))|function db\b/.test(code))
    names.add("db");
  const exported = [...names].flatMap((name) => {
    if (new RegExp(String.raw`export (const|let) ${name}\b`).test(code)) return [name];
    const listed = new RegExp(String.raw`export\s*\{(?:[^}]*,)?\s*${name}(?: as (\w+))?\s*[,}]`);
    const match = listed.exec(code);
    if (match) return [match[1] ?? name];
    return new RegExp(String.raw`export default ${name}\s*(;|$)`, "m").test(code) ? "default" : [];
  });
  if (exported.includes("db")) return "{ db }";
  if (exported[0] === "default" || new RegExp(`export default ${call}`).test(code)) return "db";
  return exported.length === 1 ? `{ ${exported[0]} as db }` : undefined;
}
