/** Reads the app's source as text, because importing its modules could connect to the database. */
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, posix, relative, resolve, sep } from "node:path";

/** The code of each source file, by its path from the current folder, with forward slashes. */
export type Sources = ReadonlyMap<string, string>;

/** The new contents of a file. */
export interface FileChange {
  readonly path: string;
  readonly text: string;
  readonly action: "create" | "update";
}

export const SOURCE_EXTENSION: RegExp = /\.[cm]?[jt]sx?$/;
const NOT_APP_CODE =
  /^(\.(?!server$)|(node_modules|dist|build|out|coverage|tests?|__\w+__|e2e)$)|\.(d|test|spec)\.\w+$/;

export const toAppPath = (path: string): string => relative(".", path).replaceAll(sep, "/") || ".";

export const readJson = <T>(path: string): T =>
  JSON.parse(readFileSync(path, "utf8").replace(/^\uFEFF/, "")) as T;

/** Replaces comments and a byte order mark with spaces, so that offsets stay the same. */
export const blankComments = (text: string): string =>
  text.replaceAll(/(["'`])(?:\\.|(?!\1).)*\1|\/\/.*|\/\*[^]*?\*\/|^\uFEFF/g, (match, quote) =>
    quote === undefined ? match.replaceAll(/./g, " ") : match,
  );

export const readCode = (path: string): string => blankComments(readFileSync(path, "utf8"));

/**
 * Reads the package in the current folder, without its tests, build output and nested packages.
 * Adds those of `namedFiles` that exist, wherever they are.
 */
export function readSources(namedFiles: readonly (string | undefined)[]): Sources {
  const named = namedFiles.filter(
    (path): path is string => path !== undefined && SOURCE_EXTENSION.test(path) && existsSync(path),
  );
  const paths = [...listSources("."), ...named.map(toAppPath)];
  return new Map(paths.map((path) => [path, readCode(path)]));
}

function listSources(folder: string): string[] {
  return readdirSync(folder, { withFileTypes: true })
    .filter(({ name }) => !NOT_APP_CODE.test(name))
    .flatMap((entry) => {
      const path = posix.join(folder, entry.name);
      if (entry.isDirectory()) return existsSync(`${path}/package.json`) ? [] : listSources(path);
      return entry.isFile() && SOURCE_EXTENSION.test(path) ? [path] : [];
    });
}

/** Finds the nearest of `names` in the current folder or above it. */
export function findUpwards(names: readonly string[], folder = resolve()): string | undefined {
  const found = names.map((name) => resolve(folder, name)).find((path) => existsSync(path));
  return found ?? (dirname(folder) === folder ? undefined : findUpwards(names, dirname(folder)));
}

const GLOB_SYNTAX: Readonly<Record<string, string>> = {
  "**/": "(?:.*/)?",
  "**": ".*",
  "*": "[^/]*",
  "?": "[^/]",
  "{": "(?:",
  ",": "|",
  "}": ")",
};

/** Supports `*`, `**`, `?`, `[a-z]` and `{a,b}`. Node 20 has no stable equivalent. */
export function matchesGlob(text: string, glob: string): boolean {
  const pattern = glob.replaceAll(
    /\*\*\/?|[*?{,}.+^$()|\\]/g,
    (token) => GLOB_SYNTAX[token] ?? `\\${token}`,
  );
  return new RegExp(`^(?:${pattern})$`).test(text);
}

export const lineEndingOf = (text: string): string => (text.includes("\r\n") ? "\r\n" : "\n");
