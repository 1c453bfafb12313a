import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { Plugin } from "esbuild";

/** A deliberate bug in the library that the harness must catch. */
export interface Mutant {
  readonly name: string;
  readonly changes: readonly SourcePatch[];
  /** The mutant is caught if at least one of these invariants is violated. */
  readonly expects: readonly string[];
  /** Restricts the injected fault kinds, for a bug that process kills would usually mask. */
  readonly faults?: readonly string[];
}

/**
 * A fragment that occurs exactly once across all source files, and its replacement. Whitespace and
 * trailing commas are ignored. If part of the fragment is in «guillemets», only that part is
 * replaced and the rest is context.
 */
export type SourcePatch = readonly [text: string, replacement: string];

/** Mutants may patch the library, or the interleaving actors, which order their own statements. */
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

const WHITESPACE_PATTERN = String.raw`\s*`;

const toPattern = (text: string): string =>
  (text.match(/\w+|\S/g) ?? [])
    .map((token) =>
      /[)\]}]/.test(token) ? `(?:,${WHITESPACE_PATTERN})?\\${token}` : token.replace(/\W/, "\\$&"),
    )
    .join(WHITESPACE_PATTERN);

/** Finds the fragment to replace, and returns its file and the source before and after it. */
function locate(files: Sources, name: string, text: string) {
  const [before = "", part = "", after = ""] = text.includes("«") ? text.split(/[«»]/) : ["", text];
  const head = before === "" ? "" : toPattern(before) + WHITESPACE_PATTERN;
  const tail = after === "" ? "" : WHITESPACE_PATTERN + toPattern(after);
  const pattern = new RegExp(`(${head})(${toPattern(part)})${tail}`, "g");
  const found = [...files].flatMap(([path, source]) =>
    [...source.matchAll(pattern)].map(({ index, 1: skipped = "", 2: replaced = "" }) => {
      const start = index + skipped.length;
      return { path, before: source.slice(0, start), after: source.slice(start + replaced.length) };
    }),
  );
  if (found.length === 1 && found[0] !== undefined) return found[0];
  const paths = found.map(({ path }) => `\n  ${path}`).join("");
  throw new Error(
    `Mutant "${name}": expected one match in the source, found ${found.length}: ${text}${paths}`,
  );
}

/**
 * Returns the patched source of each file that the mutant changes, by path.
 *
 * @throws If a fragment does not occur exactly once. Update the mutant to match the source.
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

/** An esbuild plugin that applies a mutant while bundling. The files on disk are unchanged. */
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
