/** Prints how much the build in dist/ adds to the bundle of an app that only enqueues. */
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

/** Not counted, because the app already depends on them. Zod counts, as the queue adds it. */
const APP_DEPENDENCIES = ["drizzle-orm", "pg", "postgres", "@electric-sql/pglite"];

/** Loaded lazily, when an app first waits for a job, stores a schedule or lacks a grant. */
const ON_DEMAND = [
  "*/wait-for-job.js",
  "*/job-stream.js",
  "*/change-schedule.js",
  "*/missing-grants.js",
];

const { outputFiles } = await build({
  entryPoints: [fileURLToPath(new URL("../test/package/size/enqueue-only.js", import.meta.url))],
  external: [...APP_DEPENDENCIES, ...ON_DEMAND],
  // The paths of tsconfig.json would select the source instead of dist/.
  tsconfigRaw: {},
  format: "esm",
  bundle: true,
  minify: true,
  write: false,
});
const bytes = gzipSync(outputFiles.map(({ text }) => text).join(""), { level: 9 }).length;
console.log(`Enqueue only, with zod/mini: ${(bytes / 1_000).toFixed(1)} kB, minified and gzipped`);
