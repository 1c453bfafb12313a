/** Makes generated code look like the app's own. */
import { existsSync, readFileSync } from "node:fs";
import { posix } from "node:path";
import { readTextFile } from "../project/text-files.js";
import { blankComments, lineEndingOf, SOURCE_EXTENSION, type Sources } from "./app-files.js";

export interface CodeStyle {
  /** The extension of new files. */
  readonly extension: string;
  /** Returns the specifier with which a file in `folder` imports `file`. */
  readonly specifier: (folder: string, file: string) => string;
  /** Gives code the app's quotes, semicolons, indentation and line endings. */
  readonly restyle: (code: string) => string;
}

/** Detects the style of the file `model`, and of the imports that lead to its folder. */
export function detectStyle(sources: Sources, model: string): CodeStyle {
  const extension = posix.extname(model).replace("x", "");
  const specifier = detectImportStyle(sources, model, extension);
  return { extension, specifier, restyle: (code) => restyleLike(model, code) };
}

const readTsconfig = (): string =>
  existsSync("tsconfig.json") ? blankComments(readTextFile("tsconfig.json")) : "";

/** Whether tsconfig.json leaves the aliases, and the list of folders, to other files. */
export const hasOnlyReferences = (): boolean =>
  readTsconfig().includes('"references"') && !readTsconfig().includes('"paths"');

const withoutExtension = (path: string): string => path.replace(SOURCE_EXTENSION, "");
const moduleName = (path: string): string => withoutExtension(path).replace(/\/index$/, "");

/** Learns from the app's own imports, which avoids resolving tsconfig.json and what it extends. */
function detectImportStyle(
  sources: Sources,
  model: string,
  extension: string,
): CodeStyle["specifier"] {
  const modules = new Set([...sources.keys()].map(moduleName));
  const roots = model.split("/").map((_, depth, parts) => posix.join(...parts.slice(0, depth)));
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
  const tsconfig = readTsconfig();
  const compiled = extension.replace("t", "j");
  const endings = /"(bundler|preserve|commonjs)"/i.test(tsconfig) ? ["", compiled] : [compiled, ""];
  const [ending] = [...endings, extension].sort((a, b) => count(b) - count(a));
  const aliased = imports.filter(({ alias }) => !alias.startsWith("."));
  // A name such as "~/utils" may exist under several folders. The real root explains most imports.
  const uses = (root: string): number => aliased.filter((other) => other.root === root).length;
  const [root] = [...roots].sort((a, b) => uses(b) - uses(a));
  const alias = hasOnlyReferences()
    ? undefined
    : aliased.find((other) => other.root === root)?.alias;
  return (folder, file) => {
    const isInRoot = !posix.relative(root ?? ".", file).startsWith("../");
    const isAliased = alias !== undefined && isInRoot && posix.dirname(file) !== folder;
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
