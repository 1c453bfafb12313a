import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { Plugin } from "esbuild";

/** A fault of the library that the harness must be able to see. */
export interface Mutant {
  readonly name: string;
  /** What it replaces in which file below src/ or tools/crash/, wherever it stands there. */
  readonly changes: readonly Change[];
  /** The invariants one of which must be violated; any other may be besides. */
  readonly expects: readonly string[];
  /** Only faults of these kinds strike, if kills would mostly wipe out its traces. */
  readonly faults?: readonly string[];
}

const folder = (path: string): string => fileURLToPath(new URL(path, import.meta.url));

/** Where a file of a mutant is. The order of the statements that actors send is their own: it is in tools/crash/. */
export const sourceOf = (file: string): string =>
  join(folder(file.startsWith("interleavings/") ? ".." : "../../../src"), file);

/** One text for another. */
export type Change = readonly [file: string, from: string, to: string];

/**
 * Changes the library's source on its way into the fleet's bundle; the files stay as they are.
 *
 * @throws When the text to replace is not there: the mutant is to be rewritten, or it would prove nothing.
 */
export function mutation({ name, changes }: Mutant): Plugin {
  return {
    name: `mutant: ${name}`,
    setup(build) {
      build.onLoad({ filter: /\.ts$/ }, async ({ path }) => {
        const own = changes.filter(([file]) => path === sourceOf(file));
        if (own.length === 0) return undefined;
        let contents = await readFile(path, "utf8");
        for (const [file, from, to] of own) {
          if (!contents.includes(from))
            throw new Error(`Mutant "${name}": ${file} does not hold the text "${from}".`);
          contents = contents.replaceAll(from, to);
        }
        return { contents, loader: "ts" };
      });
    },
  };
}
