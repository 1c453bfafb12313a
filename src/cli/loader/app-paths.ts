/** Resolves the paths that an app computes, which esbuild never sees. */
import { statSync } from "node:fs";
import { dirname, isAbsolute, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { tryOrUndefined } from "../../base/safe-read.js";
import { expandAlias } from "./aliases.js";

/** Returns the absolute paths that a relative path or an alias may mean in a file. */
export function expandSpecifier(specifier: string, importer: string): readonly string[] {
  if (specifier.startsWith("file:")) return [fileURLToPath(specifier)];
  if (/^\.\.?(\/|$)/.test(specifier) || isAbsolute(specifier))
    return [resolve(dirname(importer), specifier)];
  return expandAlias(specifier, importer);
}

const EXTENSIONS = [".tsx", ".ts", ".jsx", ".js", ".json"];

/** Returns the files that a path may mean, in esbuild's order. */
export const listCandidates = (path: string): readonly string[] => [
  path,
  ...EXTENSIONS.map((extension) => path + extension),
  path.replace(/\.([cm]?)jsx?$/, ".$1ts"),
  path.replace(/\.jsx?$/, ".tsx"),
  ...EXTENSIONS.map((extension) => join(path, `index${extension}`)),
];

/** The reverse of `listCandidates`, for a path with forward slashes. */
export const listSpellings = (file: string): readonly string[] => [
  file,
  file.replace(/\.([jt]sx?|json)$/, ""),
  file.replace(/\.([cm]?)tsx?$/, ".$1js"),
  file.replace(/\.tsx?$/, ".jsx"),
  file.replace(/\/index\.([jt]sx?|json)$/, ""),
];

export const isFile = (path: string): boolean =>
  tryOrUndefined(() => statSync(path).isFile()) ?? false;
