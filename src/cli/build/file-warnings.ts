/** Warns of uses of files that may behave differently in the built folder. These are guesses. */
import { existsSync, realpathSync, statSync } from "node:fs";
import { dirname, join, relative, resolve } from "node:path";
import { tryOrUndefined } from "../../base/safe-read.js";
import { memoize } from "../loader/memoize.js";
import type { Source } from "./bundle-app.js";
import { listIncluded } from "./includes.js";
import { isAppManifest } from "./output-folder.js";
import { contains, formatArgument, isCode } from "./paths.js";
import type { SecretTest } from "./secrets.js";
import type { Trace } from "./trace.js";

// tsc compiles a call to `(0, fs_1.readFile)(…)`.
const READ = /\b(read(File|dir|Json)(Sync)?|createReadStream)\)?\(|\bmigrationsFolder\b/g;
const WRITE = /\b((write|append|copy|to)File(Sync)?|createWriteStream|rimraf|Bun\.write)\)?\(/;
const FS_MODULE = /"(node:|graceful-)?fs(\/promises|-extra)?"/;
/** These count only beside an import of `fs`, which may also rename them. */
const FS_WRITE =
  /([{,]\s*|(fs|promises)\w{0,9}\.)(rm|rmdir|unlink|mkdir|rename|cp|(write|append|copy|output)(File|Json)|(ensure|empty)Dir)(Sync)?\b|\bfse?\.(remove|move|copy)/i;

// Without their bounds, these would overflow the stack on inline base64.
const JOIN_ARGUMENTS = /\b(join|resolve)\)?\(([^()]|\(\)){0,1000}/g;
/** The start of a string, or of the rest of a template, up to its end or its first placeholder. */
const PATH_TEXT = /(?<=["`}])[\p{L}\w./@][\p{L}\w./@ [\]-]{0,300}(?=(["`])|[{$*%])/gu;
/** An import, or the key of an object in S3. */
const BEFORE_OTHER = /\b(from |import[ (]|require\(|Key:)\s*.$/;
const BEFORE_PATH =
  /((dir|directory|dirname|folder|root|cwd|\wpath)\W*|(configure|Loader|(?<!Promise\.)resolve|join)\)?\(\s*.|views: .)$/i;
const OWN_FOLDER = /\b(path\.)?dirname\((url\.)?fileURLToPath\(import\.meta\.url\)\)/g;
const TOOL_FOLDER = /(^|[\\/])(node_modules|\.git|\.next)([\\/]|$)/;
const MAX_NAMED_PATHS = 5;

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
  const joined = code
    .replace(OWN_FOLDER, "__dirname")
    .replace(JOIN_ARGUMENTS, (call) => call.replaceAll(/",\s*["`]/g, "/"));
  return [...joined.matchAll(PATH_TEXT)].flatMap(({ 0: text, 1: closingQuote, index }) => {
    const before = joined.slice(Math.max(0, index - 40), index);
    const name = closingQuote ? text : text.slice(0, text.lastIndexOf("/") + 1);
    // On their own, "public" is more likely a word, and "/docs" a route.
    const isPath =
      /^[^/].*[./]/.test(name) ||
      BEFORE_PATH.test(before) ||
      joined.startsWith("{{", index + text.length);
    if (!isPath || /^[./]*$/.test(name) || BEFORE_OTHER.test(before)) return [];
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
    !(copied.has(file) || copied.has(realpathSync(file)) || isCode(file) || isAppManifest(file));
  const isMissing = memoize((path: string): boolean => {
    const isOwn = contains(project, path) && !TOOL_FOLDER.test(relative(project, path));
    if (!isOwn || contains(path, ".") || contains(out, path) || isSecret(path)) return false;
    const isAbsent = statSync(path).isDirectory() && !present.some((each) => contains(path, each));
    return (
      isAbsent || listIncluded(path, out).some((file) => isMissingData(file) && !isSecret(file))
    );
  });
  const reported = new Set<string>();
  return sources.flatMap((source) => {
    // An unreadable folder, such as a database's, must not fail the build.
    const paths = new Set(
      listNamedPaths(source).filter(
        (path) => !reported.has(path) && tryOrUndefined(() => isMissing(path)),
      ),
    );
    for (const path of paths) reported.add(path);
    const names = [...paths]
      .filter((path) => !reported.has(dirname(path)))
      .map((path) => formatArgument(relative(".", path)));
    const flags = names.slice(0, MAX_NAMED_PATHS).map((name) => `--include ${name}`);
    const rest =
      names.length > flags.length ? `, and the folders of ${names.length - flags.length} more` : "";
    return names.length === 0
      ? []
      : `${relative(".", source.path)} names files that were not copied. If the worker reads them, and they are not on a volume, pass ${flags.join(" ")}${rest}`;
  });
}
