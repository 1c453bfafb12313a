/**
 * Reads the path aliases that apply to a file. The templates of Vite and React Router declare their
 * aliases in a referenced project, which esbuild does not read.
 */
import { dirname, join, resolve } from "node:path";
import {
  createFilesMatcher,
  createPathsMatcher,
  getTsconfig,
  parseTsconfig,
  type TsConfigResult,
} from "get-tsconfig";
import { memoize } from "./memoize.js";

/** Returns the absolute paths that an alias may mean in a file. */
export function expandAlias(specifier: string, file: string): readonly string[] {
  return listProjects(dirname(file))
    .filter(({ includes }, index) => index === 0 || includes(file))
    .flatMap(({ expand }) => expand?.(specifier) ?? [])
    .map((path) => resolve(path));
}

interface Project {
  readonly includes: ReturnType<typeof createFilesMatcher>;
  readonly expand: ReturnType<typeof createPathsMatcher>;
}

/** Returns the nearest project, and then those that it references. */
const listProjects = memoize((folder): readonly Project[] => {
  const nearest = orNone(() => getTsconfig(folder) ?? getTsconfig(folder, "jsconfig.json"));
  return [...nearest, ...nearest.flatMap(readReferences)].flatMap((config) =>
    orNone(() => ({ includes: createFilesMatcher(config), expand: createPathsMatcher(config) })),
  );
});

const readReferences = (from: TsConfigResult): readonly TsConfigResult[] =>
  (from.config.references ?? [])
    .map(({ path }) => resolve(dirname(from.path), path))
    .map((path) => (path.endsWith(".json") ? path : join(path, "tsconfig.json")))
    .flatMap((path) => orNone(() => ({ path, config: parseTsconfig(path) })));

/** A config may need a file that is generated, or is a development dependency. */
function orNone<T>(read: () => T | null): readonly T[] {
  try {
    return [read()].filter((value) => value !== null);
  } catch {
    return [];
  }
}
