import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { Plugin } from "esbuild";

/** A fault of the library that the harness must be able to see. */
export interface Mutant {
  readonly name: string;
  readonly changes: readonly Change[];
  /** The invariants one of which must be violated; any other may be besides. */
  readonly expects: readonly string[];
  /** Only faults of these kinds strike, if kills would mostly wipe out its traces. */
  readonly faults?: readonly string[];
  /** It shows only in a fleet of two versions. */
  readonly needsOldRelease?: true;
}

/**
 * A text that stands exactly once in the source, in whichever file, and its replacement. White space and trailing commas
 * do not count. If the text has a part in «guillemets», only that part is replaced, and the rest says where it is.
 */
export type Change = readonly [text: string, replacement: string];

/** The library, and the actors of the interleavings, which decide the order of their statements themselves. */
const FOLDERS = ["../../../src", "../interleavings"].map((path) =>
  fileURLToPath(new URL(path, import.meta.url)),
);

type Sources = ReadonlyMap<string, string>;

let sources: Sources | undefined;

function readSources(): Sources {
  const paths = FOLDERS.flatMap((folder) =>
    readdirSync(folder, { recursive: true, encoding: "utf8" })
      .filter((file) => file.endsWith(".ts"))
      .map((file) => join(folder, file)),
  );
  return new Map(paths.map((path) => [path, readFileSync(path, "utf8")]));
}

const GAP = String.raw`\s*`;

const patternOf = (text: string): string =>
  (text.match(/\w+|\S/g) ?? [])
    .map((token) => (/[)\]}]/.test(token) ? `(?:,${GAP})?\\${token}` : token.replace(/\W/, "\\$&")))
    .join(GAP);

/** Finds the place of the part that a change replaces. */
function locate(files: Sources, name: string, text: string) {
  const [before = "", part = "", after = ""] = text.includes("«") ? text.split(/[«»]/) : ["", text];
  const head = before === "" ? "" : patternOf(before) + GAP;
  const tail = after === "" ? "" : GAP + patternOf(after);
  const pattern = new RegExp(`(${head})(${patternOf(part)})${tail}`, "g");
  const found = [...files].flatMap(([path, source]) =>
    [...source.matchAll(pattern)].map(({ index, 1: skipped = "", 2: replaced = "" }) => {
      const start = index + skipped.length;
      return { path, before: source.slice(0, start), after: source.slice(start + replaced.length) };
    }),
  );
  if (found.length === 1 && found[0] !== undefined) return found[0];
  const paths = found.map(({ path }) => `\n  ${path}`).join("");
  throw new Error(`Mutant "${name}": the source holds ${found.length} times: ${text}${paths}`);
}

/**
 * The files that a mutant changes, by their paths, with their changed text.
 *
 * @throws If a text is not there exactly once. The mutant is then to be rewritten, or it would prove nothing.
 */
export function mutatedFiles({ name, changes }: Pick<Mutant, "name" | "changes">): Sources {
  sources ??= readSources();
  const changed = new Map<string, string>();
  for (const [text, replacement] of changes) {
    const { path, before, after } = locate(new Map([...sources, ...changed]), name, text);
    changed.set(path, before + replacement + after);
  }
  return changed;
}

/** Changes the library's source on its way into a bundle; the files stay as they are. */
export function mutation(mutant: Pick<Mutant, "name" | "changes">): Plugin {
  const changed = mutatedFiles(mutant);
  return {
    name: `mutant: ${mutant.name}`,
    setup(build) {
      build.onLoad({ filter: /\.ts$/ }, ({ path }) => {
        const contents = changed.get(path);
        return contents === undefined ? undefined : { contents, loader: "ts" };
      });
    },
  };
}
