/**
 * Reads the path aliases that apply to a file. The templates of Vite and React Router declare their
 * aliases in a referenced project, which esbuild does not read.
 */
import { existsSync, readFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { runInNewContext } from "node:vm";
import {
  createFilesMatcher,
  createPathsMatcher,
  parseTsconfig,
  type TsConfigResult,
} from "get-tsconfig";
import { memoize } from "./memoize.js";
import { orNone } from "./or-none.js";

/** Returns the absolute paths that an alias may mean in a file. */
export function expandAlias(specifier: string, file: string): readonly string[] {
  return findConfig(dirname(file))
    .flatMap((path) => listProjects(path))
    .filter(({ includes }, index) => index === 0 || includes(file))
    .flatMap(({ expand }) => expand?.(specifier) ?? [])
    .map((path) => resolve(path));
}

interface Project {
  readonly includes: ReturnType<typeof createFilesMatcher>;
  readonly expand: ReturnType<typeof createPathsMatcher>;
}

/** Returns a project, and then those that it references. */
const listProjects = memoize((path): readonly Project[] => {
  const nearest = orNone(() => readConfig(path));
  return [...nearest, ...nearest.flatMap(readReferences)].flatMap((config) =>
    orNone(() => ({ includes: createFilesMatcher(config), expand: createPathsMatcher(config) })),
  );
});

const readReferences = (from: TsConfigResult): readonly TsConfigResult[] =>
  (from.config.references ?? [])
    .map(({ path }) => resolve(dirname(from.path), path))
    .map((path) => (path.endsWith(".json") ? path : join(path, "tsconfig.json")))
    .flatMap((path) => orNone(() => readConfig(path)));

/** The config that it extends may be generated, or be a development dependency. */
function readConfig(path: string): TsConfigResult {
  const [resolved] = orNone(() => parseTsconfig(path));
  // JSON with comments is a JavaScript expression.
  const { extends: _, ...config } =
    resolved ?? runInNewContext(`(${readFileSync(path, "utf8")}\n)`);
  return { path, config };
}

function findConfig(folder: string): readonly string[] {
  const found = ["tsconfig.json", "jsconfig.json"]
    .map((name) => join(folder, name))
    .filter(existsSync);
  return found.length > 0 || dirname(folder) === folder
    ? found.slice(0, 1)
    : findConfig(dirname(folder));
}
