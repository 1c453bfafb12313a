/** Finds the app's `db`, and the style in which the app imports it. */
import { existsSync, readFileSync } from "node:fs";
import { posix } from "node:path";
import { UsageError } from "../command.js";
import { lineEndingOf, readCode, SOURCE_EXTENSION, type Sources, toAppPath } from "./app-files.js";

export interface DbModule {
  readonly path: string;
  /** What follows `import`, such as `{ db }` or `{ database as db }`. */
  readonly importClause: string;
  /** The extension of new files. */
  readonly extension: string;
  /** Returns the specifier with which a file in `folder` imports `file`. */
  readonly specifier: (folder: string, file: string) => string;
  /** Gives code the quotes, semicolons, indentation and line endings of the db module. */
  readonly restyle: (code: string) => string;
}

const DRIVER_IMPORT = /\bdrizzle\b[^;"']*from\s*["']drizzle-orm\/([^"']+)["']/g;
const CANNOT_RUN_WORKERS = /http|proxy|data-api|^bun-sql|^postgres\/pglite/;

/** @throws {UsageError} Unless there is exactly one `db`, whose driver can run a worker. */
export function findDbModule(sources: Sources, option: string | undefined): DbModule {
  if (option !== undefined && !existsSync(option))
    throw new UsageError(`--db: file not found: ${option}.`);
  const candidates: (readonly [string, string])[] =
    option === undefined
      ? [...sources].filter(([, code]) => driversOf(code).length > 0)
      : [[toAppPath(option), readCode(option)]];
  const found = candidates.flatMap(([path, code]) => {
    const importClause = findImportClause(code);
    return importClause === undefined ? [] : [{ path, code, importClause }];
  });
  const [db] = found;
  if (found.length > 1)
    throw new UsageError(
      `Several files export a database: ${found.map(({ path }) => path).join(", ")}. Choose one with --db <file>.`,
    );
  if (db === undefined)
    throw new UsageError(
      `Found no exported database${option ? ` in ${option}` : ""}. Pass --db <file>, naming a module with: export const db = drizzle(…)`,
    );
  const drivers = driversOf(db.code);
  if (drivers.length > 0 && drivers.every((driver) => CANNOT_RUN_WORKERS.test(driver)))
    throw new UsageError(
      `${db.path} uses drizzle-orm/${drivers[0]}, which cannot run a worker. Add a module that exports a second db on drizzle-orm/node-postgres, and pass it as --db <file>.`,
    );
  const extension = posix.extname(db.path).replace("x", "");
  const specifier = detectImportStyle(sources, db.path, extension);
  return { ...db, extension, specifier, restyle: (code) => restyleLike(db.path, code) };
}

const driversOf = (code: string): string[] =>
  [...code.matchAll(DRIVER_IMPORT)].map(([, driver = ""]) => driver);

function findImportClause(code: string): string | undefined {
  const assigned = /^(?:export )?(?:const|let) (\w+)[^=;]*=\s*(?:await )?drizzle\b/gm;
  const names = new Set([...code.matchAll(assigned)].map(([, name]) => name));
  // A `db` may also be cached or re-exported. A function of that name is a factory.
  if (!/\bdb\s*=\s*(async\b|function\b|\([^)]*\)\s*(=>|:))|function db\b/.test(code))
    names.add("db");
  const exported = [...names].flatMap((name) => {
    if (new RegExp(String.raw`export (const|let) ${name}\b`).test(code)) return [name];
    const listed = new RegExp(String.raw`export\s*\{(?:[^}]*,)?\s*${name}(?: as (\w+))?\s*[,}]`);
    const match = listed.exec(code);
    if (match) return [match[1] ?? name];
    return new RegExp(String.raw`export default ${name}\s*(;|$)`, "m").test(code) ? "default" : [];
  });
  if (exported.includes("db")) return "{ db }";
  if (exported[0] === "default" || /export default drizzle\b/.test(code)) return "db";
  return exported.length === 1 ? `{ ${exported[0]} as db }` : undefined;
}

const withoutExtension = (path: string): string => path.replace(SOURCE_EXTENSION, "");
const moduleName = (path: string): string => withoutExtension(path).replace(/\/index$/, "");

/** Learns from the app's own imports, which avoids resolving tsconfig.json and what it extends. */
function detectImportStyle(sources: Sources, db: string, extension: string): DbModule["specifier"] {
  const modules = new Set([...sources.keys()].map(moduleName));
  const roots = db.split("/").map((_, depth, parts) => posix.join(...parts.slice(0, depth)));
  const imports = [...sources]
    .filter(([path]) => path.includes(extension) && !/\.config\.\w+$/.test(path))
    .flatMap(([path, code]) =>
      [...code.matchAll(/\bfrom\s*["'](\.\.?|[~@#]|\$lib)\/([^"']+)["']/g)].flatMap(
        ([, alias = "", rest = ""]) =>
          (alias.startsWith(".") ? [posix.join(path, "..", alias)] : roots)
            .filter((root) => modules.has(moduleName(posix.join(root, rest))))
            .map((root) => ({ alias, root, ending: SOURCE_EXTENSION.exec(rest)?.[0] ?? "" })),
      ),
    );
  const count = (end: string): number => imports.filter(({ ending }) => ending === end).length;
  const tsconfig = existsSync("tsconfig.json") ? readCode("tsconfig.json") : "";
  const compiled = extension.replace("t", "j");
  const endings = /"(bundler|preserve|commonjs)"/i.test(tsconfig) ? ["", compiled] : [compiled, ""];
  const [ending] = [...endings, extension].sort((a, b) => count(b) - count(a));
  const aliased = imports.filter(({ alias }) => !alias.startsWith("."));
  // A name such as "~/utils" may exist under several folders. The real root explains most imports.
  const uses = (root: string): number => aliased.filter((other) => other.root === root).length;
  const [root] = [...roots].sort((a, b) => uses(b) - uses(a));
  const alias = aliased.find((other) => other.root === root)?.alias;
  return (folder, file) => {
    const isAliased = alias !== undefined && posix.dirname(file) !== folder;
    const path = posix.relative(isAliased ? (root ?? ".") : folder, file);
    const start = isAliased ? `${alias}/` : path.startsWith("../") ? "" : "./";
    if (ending !== "") return start + withoutExtension(path) + ending;
    return (
      start + (posix.basename(moduleName(path)) === ".." ? withoutExtension : moduleName)(path)
    );
  };
}

/** Formats generated code like the existing file `model`. */
export function restyleLike(model: string, code: string): string {
  const text = readFileSync(model, "utf8");
  const [, quote = '"', semicolon = ";"] = /\bfrom\s*(["'])[^"']+\1(;?)/.exec(text) ?? [];
  return code
    .replaceAll('"', quote)
    .replaceAll(/;$/gm, semicolon)
    .replaceAll(/(?<=^ *) {2}/gm, /^\t/m.test(text) ? "\t" : "  ")
    .replaceAll("\n", lineEndingOf(text));
}
