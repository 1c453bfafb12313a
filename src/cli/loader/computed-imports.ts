/**
 * Turns ``import(`@/mails/${name}`)`` into a choice among the matching files, as webpack does, and
 * warns of the calls whose files cannot be known.
 */
import { existsSync, readdirSync, realpathSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import type * as esbuild from "esbuild";
import { expandSpecifier, isFile, listSpellings } from "./app-paths.js";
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
    watchDirs.push(...files.map(dirname));
    if (isComputed) contents = addTable(contents, call, files);
  }
  return { ...(contents !== code && { contents }), warnings, watchDirs };
}

/** Returns the app's files that a pattern matches, under any spelling. */
function findMatches(pattern: string, importer: string, followsAll: boolean): readonly string[] {
  const [, prefix, rest = ""] = /^([^*]*\/)(.*?)(\?raw)?$/.exec(pattern) ?? [];
  const hasExtension = /\.\w+$/.test(rest);
  if (prefix === undefined || !(followsAll || (prefix.startsWith(".") && hasExtension))) return [];
  const matcher = new RegExp(`^${rest.replace(/[^\w*]/g, "\\$&").replace(/\*+/g, ".*")}$`);
  const isMatch = (name: string): boolean =>
    (followsAll ? listSpellings(name) : [name]).some((spelling) => matcher.test(spelling)) &&
    (hasExtension || /\.([cm]?[jt]sx?|json|txt)$/.test(name));
  const [start = ""] = rest.split(/[*.]/);
  return expandSpecifier(`${prefix}_`, importer)
    .map(dirname)
    .filter(existsSync)
    .flatMap((folder) =>
      listFiles(folder, start)
        .filter(isMatch)
        .map((name) => join(folder, name)),
    );
}

const NEVER_IMPORTED = /^\.|^node_modules$|\.(d|test|spec|stories)\.[cm]?[jt]sx?$/;

const listFiles = (folder: string, start: string = ""): readonly string[] =>
  readdirSync(folder, { withFileTypes: true })
    .filter(({ name }) => name.startsWith(start) && !NEVER_IMPORTED.test(name))
    .flatMap((entry) =>
      entry.isDirectory()
        ? listFiles(join(folder, entry.name)).map((name) => `${entry.name}/${name}`)
        : [entry.name].filter((name) => isFile(join(folder, name))),
    );

/** Replaces `import(` with `__source.import(table, `. See `scopeOf` in runtime.ts. */
function addTable(code: string, call: Call, files: readonly string[]): string {
  const { name, start, pattern, text } = call;
  const suffix = pattern.endsWith("?raw") || /\btype: "text"/.test(text) ? "?raw" : "";
  const table = files.map(
    (file) => `${JSON.stringify(file)}: () => ${name}(${JSON.stringify(file + suffix)})`,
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
    return /\.[cm]?ts$/.test(pattern) && !text.includes("execArgv") && NOT_BUNDLED;
  if (isLiteral && name !== "createRequire") return false;
  return !loadsWithoutBundle(pattern, file) && NOT_BUNDLED;
}

/** The runtime loads data and installed packages as well as tsx does. */
function loadsWithoutBundle(pattern: string, file: string): boolean {
  if (/\.(json|node|cjs)$|^(node|bun|npm|jsr|data):/.test(pattern)) return true;
  const [name] = /^(@\w[\w.*-]*\/|\w)[\w.*-]*/.exec(pattern) ?? [];
  if (name === undefined) return false;
  if (!pattern.includes("*") || name === pattern) return true;
  // A workspace package is a link to a folder outside node_modules.
  return (createRequire(file).resolve.paths(name) ?? [])
    .map((folder) => join(folder, name))
    .some((folder) => existsSync(folder) && realpathSync(folder).includes("node_modules"));
}
