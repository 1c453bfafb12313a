/**
 * Turns ``import(`@/mails/${name}`)`` into a choice among the matching files, as webpack does, and
 * warns of the calls whose files cannot be known.
 */
import { existsSync, readdirSync, realpathSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import type * as esbuild from "esbuild";
import { expandSpecifier, isFile, listCandidates, listSpellings } from "./app-paths.js";
import { type Call, listCalls } from "./import-calls.js";

interface FollowedFile {
  /** Absent if the file needs no change. */
  readonly contents?: string;
  readonly warnings?: esbuild.PartialMessage[];
  readonly watchDirs?: string[];
}

/**
 * @param followsAll If false, only relative paths with the files' real extension are followed.
 */
export function followComputedImports(
  code: string,
  file: string,
  followsAll: boolean,
): FollowedFile {
  const warnings: esbuild.PartialMessage[] = [];
  const watchDirs: string[] = [];
  let contents = code;
  for (const call of listCalls(code)) {
    const isComputed = ["import", "require"].includes(call.name) && !call.isLiteral;
    const files = isComputed ? findMatches(call.pattern, file, followsAll) : [];
    const problem = files.length === 0 && describeProblem(call, file);
    if (problem) warnings.unshift({ text: `${call.text} ${problem}`, location: { file } });
    watchDirs.push(...files.map(({ path }) => dirname(path)));
    // An `import(url)` may be in a function that is sent to a browser as text.
    const mayBeUrl = /^import (\*$|https?:)/.test(`${call.name} ${call.pattern}`);
    if (isComputed && !mayBeUrl) contents = addTable(contents, call, files);
  }
  return { ...(contents !== code && { contents }), warnings, watchDirs };
}

interface Match {
  readonly path: string;
  /** The path, and the file's name under the alias with which the pattern begins, if any. */
  readonly keys: readonly string[];
}

/** Returns the app's files that a pattern matches, under any spelling. */
function findMatches(pattern: string, importer: string, followsAll: boolean): readonly Match[] {
  const [, prefix, rest = ""] = /^([^*]*\/)(.*?)(\?raw)?$/.exec(pattern) ?? [];
  const hasExtension = /\.\w+$/.test(rest);
  if (
    prefix === undefined ||
    /^(file:|\/)/.test(prefix) ||
    !(followsAll || (prefix.startsWith(".") && hasExtension))
  )
    return [];
  const matcher = new RegExp(`^${rest.replace(/[^\w*]/g, "\\$&").replace(/\*+/g, ".*")}$`);
  const isMatch = (name: string): boolean =>
    (hasExtension && matcher.test(name) && (prefix.startsWith(".") || !TEST_FILE.test(name))) ||
    (followsAll &&
      /\.([cm]?[jt]sx?|json|txt)$/.test(name) &&
      !TEST_FILE.test(name) &&
      listSpellings(name).some((spelling) => matcher.test(spelling)));
  const [start = ""] = rest.split(/[*.]/);
  return expandSpecifier(`${prefix}_`, importer)
    .map(dirname)
    .filter(existsSync)
    .flatMap((folder) =>
      listFiles(folder, start)
        .filter(isMatch)
        .map((name) => {
          const path = join(folder, name);
          return { path, keys: prefix.startsWith(".") ? [path] : [path, join(prefix, name)] };
        }),
    );
}

const NEVER_IMPORTED = /^\.|^node_modules$|\.d\.[cm]?ts$/;
const TEST_FILE = /\.(test|spec|stories)\.[cm]?[jt]sx?$/;

const listFiles = (folder: string, start: string = ""): readonly string[] =>
  readdirSync(folder, { withFileTypes: true })
    .filter(({ name }) => name.startsWith(start) && !NEVER_IMPORTED.test(name))
    .flatMap((entry) =>
      entry.isDirectory()
        ? listFiles(join(folder, entry.name)).map((name) => `${entry.name}/${name}`)
        : [entry.name].filter((name) => isFile(join(folder, name))),
    );

/** Replaces `import(` with `__source.import(table, `. See `scopeOf` in runtime.ts. */
function addTable(code: string, call: Call, files: readonly Match[]): string {
  const { name, start, pattern, text } = call;
  const suffix = pattern.endsWith("?raw") || /\btype: "text"/.test(text) ? "?raw" : "";
  // If an alias has several folders, the first must win.
  const table = files
    .toReversed()
    .flatMap(({ path, keys }) =>
      keys.map((key) => `${JSON.stringify(key)}: () => ${name}(${JSON.stringify(path + suffix)})`),
    );
  const rest = code.slice(code.indexOf("(", start) + 1);
  return `${code.slice(0, start)}__source.${name}({ ${table.join()} }, ${rest}`;
}

const NOT_BUNDLED =
  "loads a file that is not in the bundle. If that is one of your own, it can fail, or run a second copy of your modules. Pass --no-bundle.";

/** Says what may go wrong in a call for which no file was bundled. */
function describeProblem({ name, text, pattern, isLiteral }: Call, file: string): string | false {
  if (name === "import.meta.glob")
    return "will fail, because only Vite has it. Use import() with a template literal instead.";
  if (name === "fork" || name === "Worker")
    return namesTypeScript(text, pattern, file) && !text.includes("execArgv") && NOT_BUNDLED;
  if (isLiteral && name !== "createRequire") return false;
  return !loadsWithoutBundle(pattern, file) && NOT_BUNDLED;
}

function namesTypeScript(text: string, pattern: string, file: string): boolean {
  // BullMQ's Worker takes a function, whose imports are bundled like any others.
  const beforeFunction = text.replace(/(=>|\bfunction[ (]|\b(import|require)\().*/, "");
  const [, specifier] = /"(\.\.?\/.*?)"/.exec(beforeFunction) ?? [];
  const found = specifier && expandSpecifier(specifier, file).flatMap(listCandidates).find(isFile);
  return /\.[cm]?tsx?$/.test(found || pattern);
}

/** The runtime loads data and installed packages as well as tsx does. */
function loadsWithoutBundle(pattern: string, file: string): boolean {
  if (/^(node|bun|npm|jsr|data|https?):/.test(pattern)) return true;
  const [name = ""] = /^(@\w[\w.*-]*\/|\w)[\w.*-]*/.exec(pattern) ?? [];
  const folders = name === "" ? null : createRequire(file).resolve.paths(name);
  const folder = folders?.map((each) => join(each, name)).find(existsSync);
  if (/\.(json|node|cjs)$/.test(pattern)) return folder !== undefined || isPath(pattern, file);
  // A workspace package is a link to a folder outside node_modules.
  if (folder !== undefined) return realpathSync(folder).includes("node_modules");
  // An optional package, or one of several such as `plugin-${name}`.
  return name === pattern || /^@?\w[^*]*$/.test(pattern);
}

const isPath = (pattern: string, file: string): boolean =>
  /^([*#]|file:)/.test(pattern) || expandSpecifier(pattern, file).length > 0;
