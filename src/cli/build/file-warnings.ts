/** Warns of uses of files that may behave differently in the built folder. These are guesses. */
import { existsSync, statSync } from "node:fs";
import { dirname, join, relative, resolve } from "node:path";
import { orNone } from "../loader/or-none.js";
import type { Source } from "./bundle-app.js";
import { listIncluded } from "./includes.js";
import { isAppManifest } from "./output-folder.js";
import { contains, formatArgument, isCode, isInstalled } from "./paths.js";
import type { SecretTest } from "./secrets.js";
import type { Trace } from "./trace.js";

// tsc compiles a call to `(0, fs_1.readFile)(…)`.
const READ = /\b(read(File|dir)(Sync)?|createReadStream)\)?\(|\bmigrationsFolder\b/g;
const WRITE = /\b((write|append|copy|to)File(Sync)?|createWriteStream|Bun\.write)\)?\(/;
const FS_MODULE = /"(node:|graceful-)?fs(\/promises|-extra)?"/;
/** These count only beside an import of `fs`, which may also rename them. */
const FS_WRITE =
  /[{,.]\s*(rm|rmdir|unlink|mkdir|rename|cp|(write|append|copy|output)File|(ensure|empty)Dir)(Sync)?\b|\bfse?\.(remove|move|copy)/;

const JOIN_ARGUMENTS = /\b(join|resolve)\)?\(([^()]|\(\))*/g;
/** The start of a string, or of the rest of a template, up to its end or its first placeholder. */
const PATH_TEXT = /(?<=["`}])[\p{L}\w./@-]+(?=(["`])|[{$*%])/gu;
const BEFORE_SPECIFIER = /\b(from |import[ (]|require\()\s*.$/;
const BEFORE_PATH =
  /((dir|directory|dirname|folder|root|cwd)\W*|(configure|Loader|resolve|join)\)?\(\s*.|views: .)$/i;

export interface CopiedFiles {
  readonly project: string;
  readonly out: string;
  /** The copied files, and the folders that `--include` names. */
  readonly copied: ReadonlySet<string>;
  readonly isSecret: SecretTest;
}

const describeSources = (
  sources: readonly Source[],
  describe: (names: string) => string,
): readonly string[] =>
  sources.length === 0
    ? []
    : [describe([...new Set(sources.map(({ path }) => relative(".", path)))].join(", "))];

/** The tracer is silent about a path that it cannot compute. */
export const describeUntracedReads = (
  sources: readonly Source[],
  readers: Trace["readers"],
): readonly string[] =>
  describeSources(
    sources.filter(
      ({ path, code }) =>
        (code.match(READ)?.length ?? 0) > readers.filter((each) => each === path).length,
    ),
    (names) =>
      `Some reads could not be traced in ${names}. If they read files of your app, make sure that --include names them.`,
  );

/** The worker runs inside its folder, so a relative path would miss a volume beside it. */
export const describeWrites = (sources: readonly Source[]): readonly string[] =>
  describeSources(
    sources.filter(({ code }) => WRITE.test(code) || (FS_MODULE.test(code) && FS_WRITE.test(code))),
    (names) =>
      `Files are written or deleted in ${names}. Relative paths lead into the built folder, so mount your volumes inside it, or use absolute paths.`,
  );

/** The existing files and folders that the strings in a source seem to name. */
function listNamedPaths({ path, code }: Source): readonly string[] {
  const joined = code.replace(JOIN_ARGUMENTS, (call) => call.replaceAll(/",\s*["`]/g, "/"));
  return [...joined.matchAll(PATH_TEXT)].flatMap(({ 0: text, 1: closingQuote, index }) => {
    const before = joined.slice(Math.max(0, index - 40), index);
    const name = closingQuote ? text : text.slice(0, text.lastIndexOf("/") + 1);
    // On their own, "public" is more likely a word, and "/docs" a route.
    const isPath = /^[^/].*[./]/.test(name) || BEFORE_PATH.test(before);
    if (!isPath || /^[./]*$/.test(name) || BEFORE_SPECIFIER.test(before)) return [];
    const bases = before.includes("dirname") ? [dirname(path), "."] : [".", dirname(path)];
    return bases.map((base) => resolve(join(base, name))).find(existsSync) ?? [];
  });
}

/** The tracer ignores a pattern, and a relative path that is passed to a package. */
export function describeUncopied(
  sources: readonly Source[],
  { project, out, copied, isSecret }: CopiedFiles,
): readonly string[] {
  const present = [...sources.map(({ path }) => path), ...copied];
  const isMissingData = (file: string): boolean =>
    !(copied.has(file) || isCode(file) || isAppManifest(file) || isSecret(file));
  const isMissing = (path: string): boolean =>
    (statSync(path).isDirectory() && !present.some((each) => contains(path, each))) ||
    listIncluded(path, out).some(isMissingData);
  const namedBy = new Map(
    sources.flatMap((source) =>
      listNamedPaths(source).map((path) => [path, relative(".", source.path)]),
    ),
  );
  const missing = [...namedBy.keys()]
    .filter(
      (path) =>
        contains(project, path) &&
        !contains(path, ".") &&
        !contains(out, path) &&
        !isInstalled(`${path}/`),
    )
    // An unreadable folder, such as a database's, must not fail the build.
    .filter((path) => orNone(() => isMissing(path))[0]);
  // Several files of one folder get one warning.
  const targets = new Map(
    missing.map((path) => {
      const folder = dirname(path);
      const isOneOfMany =
        !contains(folder, ".") && missing.filter((each) => dirname(each) === folder).length > 2;
      return [isOneOfMany ? folder : path, path];
    }),
  );
  return [...targets]
    .filter(
      ([target]) => ![...targets.keys()].some((each) => each !== target && contains(each, target)),
    )
    .map(
      ([target, path]) =>
        `${namedBy.get(path)} names ${relative(".", path)}, which was not copied. If the worker reads it, and it is not a volume, pass --include ${formatArgument(relative(".", target))}`,
    );
}
