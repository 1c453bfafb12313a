/** Bundles the app, traces what it needs, and writes both to a folder (ADR 0066). */
import { existsSync, realpathSync } from "node:fs";
import { dirname, join, relative, resolve, sep } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { isFile } from "../loader/app-paths.js";
import { BUILT_APP_KEY, type BuiltApp, LOAD_ADVICE } from "../loader/built-app.js";
import { readSettings } from "../project/settings.js";
import { type AppBundle, bundleApp, listStaticVariables, type Source } from "./bundle-app.js";
import { describeLostMetadata } from "./decorator-warning.js";
import { describeUncopied, describeUntracedReads, describeWrites } from "./file-warnings.js";
import { listIncluded } from "./includes.js";
import { mergeModules } from "./merge-modules.js";
import { assertReplaceable, isAppManifest, writeFolder } from "./output-folder.js";
import { contains, formatArgument, isInstalled } from "./paths.js";
import type { PublicVariables } from "./public-variables.js";
import type { SecretTest } from "./secrets.js";
import { importTracer, traceFiles } from "./trace.js";
import { listLoadedByName } from "./untraceable-packages.js";

export interface BuildRequest {
  readonly file: string;
  readonly preloads: readonly string[];
  readonly includes: readonly string[];
  readonly out: string;
  /** The executable of the command line. */
  readonly main: string;
  readonly isSecret: SecretTest;
  readonly publicVariables: PublicVariables;
}

/** Paths are relative to the current folder. */
export interface BuildReport {
  readonly bytes: number;
  /** The copy of the current folder, in which the worker runs. */
  readonly appFolder: string;
  readonly copied: readonly string[];
  readonly inlined: readonly string[];
  readonly withheld: readonly string[];
  readonly warnings: readonly string[];
}

export async function buildWorker(request: BuildRequest): Promise<BuildReport> {
  const { file, preloads, includes, out, main, isSecret } = request;
  assertReplaceable(out);
  const included = includes.flatMap((name) => listIncluded(name, out));
  const nft = await importTracer();

  process.stderr.write(`Bundling ${file}…\n`);
  const bundles = await Promise.all(
    [...preloads, file].map((each, index) =>
      bundleApp(each, `drizzle-queue-app-${index}.mjs`, isSecret),
    ),
  );
  const sources = bundles.flatMap((bundle) => bundle.sources);
  const data = bundles.flatMap((bundle) => bundle.data);
  const isOwn = (path: string): boolean =>
    !isInstalled(path) && !contains(join(main, "../.."), path);
  const ownSources = sources.filter(({ path }) => isOwn(path));

  process.stderr.write("Tracing the files that it needs…\n");
  // Naming a single file is the way to overrule the test.
  const allowed = includes.flatMap((name) =>
    isFile(name) ? [resolve(name), realpathSync(name)] : [],
  );
  const isWithheld = (path: string): boolean =>
    !allowed.includes(path) && !isAppManifest(path) && isSecret(path);
  const trace = await traceFiles(nft, {
    sources: [...sources, ...listImplicitImports(file, sources)],
    entries: [
      ...bundles.flatMap(({ externals }) => externals),
      ...included.filter((path) => !isWithheld(path)),
      ...data.filter(isAppManifest),
    ],
    worker: resolve(file),
    main,
    out,
  });
  const { root, project } = trace;
  const withheld = new Set([...trace.files.keys(), ...included, ...data].filter(isWithheld));
  const merged = await mergeModules(trace);
  const copies = [...trace.files.keys()].filter(
    (path) => !withheld.has(path) && !merged.replaced.has(path),
  );

  process.stderr.write(`Copying ${copies.length} files…\n`);
  const entry = { path: join(root, "worker.mjs"), text: formatEntry(request, root, bundles) };
  // An included folder may be empty, for the worker to write to.
  const folders = includes
    .map((name) => resolve(name))
    .filter(
      (path) =>
        existsSync(path) && !isFile(path) && contains(project, path) && realpathSync(path) === path,
    );
  const bytes = writeFolder(out, {
    root,
    // A path such as `${__dirname}/../data` needs the source file's folder.
    folders: [...sources.map(({ path }) => dirname(path)), ...folders],
    copies,
    generated: [entry, ...[merged, ...bundles].flatMap(({ outputs }) => outputs)],
  });
  const copied = new Set([...copies, ...included, ...folders].filter(isOwn));
  return {
    bytes,
    appFolder: relative(".", join(out, relative(root, "."))),
    copied: toNames(copies.filter((path) => isOwn(path) && !isAppManifest(path))),
    inlined: toNames(data.filter((path) => isOwn(path) && !isSecret(path))),
    withheld: toNames([...withheld]),
    warnings: [
      ...new Set([
        ...bundles.flatMap(({ warnings }) => warnings),
        ...request.publicVariables.warnings,
        ...describeLostMetadata(ownSources),
        ...describeSkipped(toNames(trace.skipped.filter((path) => !isSecret(path)))),
        ...trace.warnings,
        ...describeUntracedReads(ownSources, trace.readers),
        ...describeWrites(ownSources),
        ...describeUncopied(ownSources, { project, out, copied, isSecret }),
        ...toNames(data.filter((path) => withheld.has(path))).map(describeWithheldImport),
      ]),
    ],
  };
}

const describeWithheldImport = (name: string): string =>
  `${name} is imported, but was left out as a secret. Mount it, or if it is no secret, pass --include ${formatArgument(name)}`;

function describeSkipped(names: readonly string[]): readonly string[] {
  const list = names.slice(0, 5).join(", ") + (names.length > 5 ? " and others" : "");
  return names.length === 0
    ? []
    : [`A package may read ${list}. Pass --include for any that the worker needs.`];
}

const toNames = (paths: readonly string[]): readonly string[] =>
  [...new Set(paths)].map((path) => relative(".", path)).sort();

/** The command loads the app's copy of the library, and pino finds transports from the bundle. */
function listImplicitImports(file: string, sources: readonly Source[]): readonly Source[] {
  const names = sources.flatMap(({ code }) => listLoadedByName(code));
  return [
    {
      path: `${realpathSync(file)} (library)`,
      code: 'require("drizzle-queue/worker");',
      bundled: [],
    },
    {
      path: resolve("pino's transports"),
      code: names.map((name) => `require("${name}");`).join(""),
      bundled: [],
    },
  ];
}

function formatEntry(
  { file, main, publicVariables }: BuildRequest,
  root: string,
  bundles: readonly AppBundle[],
): string {
  const app: Omit<BuiltApp, "url"> = {
    origin: pathToFileURL(join(root, sep)).href,
    appFolder: relative(root, "."),
    bundles: bundles.map(({ name }) => name),
    variables: [...new Set(bundles.flatMap(({ sources }) => sources).flatMap(listStaticVariables))],
    defaults: publicVariables.defaults,
    urlVariable: readSettings().urlVariable,
  };
  return `// Written by drizzle-queue build. It takes the options of drizzle-queue worker.
globalThis[Symbol.for("${BUILT_APP_KEY}")] = { url: new URL(".", import.meta.url).href, ...${JSON.stringify(app)} };
process.argv.splice(2, 0, "worker", ${JSON.stringify(relative(".", file))});
await import(${JSON.stringify(`./${pathToFileURL(main).href.slice(app.origin.length)}`)}).catch((error) => {
  console.error(error, ${JSON.stringify(`\n${LOAD_ADVICE}`)});
  process.exitCode = 2;
});
`;
}
