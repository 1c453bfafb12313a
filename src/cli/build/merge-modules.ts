/**
 * Merges the modules of drizzle-orm and zod, which would take most of a small worker's start time.
 * A file that is imported from outside keeps its path, so there is still one copy of each package.
 */
import { resolve } from "node:path";
import * as esbuild from "esbuild";
import type { Trace } from "./trace.js";

export interface MergedModules {
  readonly outputs: readonly esbuild.OutputFile[];
  readonly replaced: ReadonlySet<string>;
}

export async function mergeModules({ files }: Trace): Promise<MergedModules> {
  const entries = new Map<string, string[]>();
  for (const [path, parents] of files) {
    const [, folder] =
      /^(.*[\\/]node_modules[\\/](?:drizzle-orm|zod)[\\/])(?!node_modules).*\.js$/.exec(path) ?? [];
    if (
      folder !== undefined &&
      parents.some((parent) => parent === path || !parent.startsWith(folder))
    )
      entries.set(folder, [...(entries.get(folder) ?? []), path]);
  }
  const results = await Promise.all(
    [...entries].map(([folder, paths]) =>
      esbuild
        .build({
          entryPoints: paths.sort(),
          outbase: folder,
          outdir: folder,
          allowOverwrite: true,
          write: false,
          metafile: true,
          bundle: true,
          splitting: true,
          packages: "external",
          format: "esm",
          platform: "node",
          keepNames: true,
          minifyWhitespace: true,
          lineLimit: 200,
          tsconfigRaw: {},
          logLevel: "silent",
        })
        .catch(() => undefined),
    ),
  );
  // Anything else is copied as it is, such as an older zod, whose .js files are CommonJS.
  const merged = results
    .filter((result) => result !== undefined)
    .filter(({ metafile }) =>
      Object.values(metafile.inputs).every(({ format }) => format !== "cjs"),
    );
  return {
    outputs: merged.flatMap(({ outputFiles }) => outputFiles),
    replaced: new Set(
      merged.flatMap(({ metafile }) => Object.keys(metafile.inputs).map((name) => resolve(name))),
    ),
  };
}
