/**
 * Handles imports that only a framework's own build resolves. It supplies SvelteKit's `$lib` and
 * environment modules, and names an alternative for the others.
 */
import { dirname, extname, join } from "node:path";
import { pathToFileURL } from "node:url";
import type * as esbuild from "esbuild";
import { findAppRoot, readConfig } from "./sveltekit-app.js";
import { ENV_MODULE_PATTERN, loadEnvModule } from "./sveltekit-env.js";

const IN_SERVER =
  "run the worker inside your server (node_modules/drizzle-queue/docs/guide/frameworks.md)";
const MOVE_CODE = "Move the code that jobs need to a file without this import";

const COMPONENT_PATTERN = /\.(svelte|vue|astro)$/;
const COMPONENT_ADVICE = `A component needs its framework's compiler. Render it before you enqueue, or ${IN_SERVER}.`;

const UNAVAILABLE_MODULES: readonly (readonly [RegExp, owner: string, advice: string])[] = [
  [
    /^\$app\/|^\$service-worker$/,
    "SvelteKit",
    `${MOVE_CODE}, and pass request data in the payload`,
  ],
  [/^astro:env\b/, "Astro", "Read process.env in the files that jobs import"],
  [/^astro:/, "Astro", MOVE_CODE],
  [
    /^#(imports|app|build|components|nitro|internal\/nitro)\b|^hub:/,
    "Nuxt or Nitro",
    `${MOVE_CODE}, or ${IN_SERVER}`,
  ],
  [/^virtual:/, "your bundler", `${MOVE_CODE}, or ${IN_SERVER}`],
  [
    /^cloudflare:/,
    "Cloudflare Workers",
    `${MOVE_CODE}, or run a drain there (node_modules/drizzle-queue/docs/guide/serverless.md)`,
  ],
];

export function setUpFrameworkModules(build: esbuild.PluginBuild): void {
  build.onLoad({ filter: /^/, namespace: "sveltekit" }, ({ path, pluginData: root }) => ({
    ...loadEnvModule(path, root),
    resolveDir: root,
  }));
  build.onResolve({ filter: COMPONENT_PATTERN }, (args) => resolveLazyComponent(build, args));
  // These are esbuild's own first words, on which `importModules` lets the runtime try instead.
  build.onLoad({ filter: COMPONENT_PATTERN, namespace: "file" }, ({ path }) => ({
    errors: [{ text: `No loader is configured for "${extname(path)}" files. ${COMPONENT_ADVICE}` }],
  }));
  build.onEnd(({ errors }) => {
    for (const error of errors) error.text = explainMissingExport(error.text);
  });
}

async function resolveLazyComponent(
  build: esbuild.PluginBuild,
  args: esbuild.OnResolveArgs,
): Promise<esbuild.OnResolveResult | undefined> {
  const { kind, importer, resolveDir } = args;
  if (kind !== "dynamic-import") return undefined;
  const { path } = await build.resolve(args.path, {
    kind: "import-statement",
    importer,
    resolveDir,
  });
  // "./state.svelte" may be state.svelte.ts.
  if (!COMPONENT_PATTERN.test(path)) return undefined;
  return { ...refuse(args, COMPONENT_ADVICE), path: pathToFileURL(path).href };
}

function explainMissingExport(text: string): string {
  const [, module = "", name] =
    /^No matching export in "sveltekit:(.+)" for import "(.+)"/.exec(text) ?? [];
  if (module.startsWith("$env/static/"))
    return `"${module}" has no ${name}. Set that variable for this process too, not only for the build, and check that its prefix suits the module.`;
  if (name === "version")
    return "SvelteKit's version.name is computed, so only its build knows it. Read the version from an environment variable instead.";
  return text;
}

/**
 * Resolves a bare specifier that esbuild could not, so the app's own aliases come first. Returns
 * undefined if it is not a framework's.
 */
export async function resolveFrameworkModule(
  build: esbuild.PluginBuild,
  args: esbuild.OnResolveArgs,
): Promise<esbuild.OnResolveResult | undefined> {
  const { path, kind, resolveDir } = args;
  if (kind === "require-resolve") return undefined;
  const root = findAppRoot(resolveDir);
  if (ENV_MODULE_PATTERN.test(path)) {
    const [problem] = loadEnvModule(path, root).errors ?? [];
    return problem?.text
      ? refuse(args, problem.text)
      : { path, namespace: "sveltekit", pluginData: root };
  }
  if (/^\$lib(\/|$)/.test(path)) return resolveLib(build, args, root);
  const [, owner, advice] = UNAVAILABLE_MODULES.find(([pattern]) => pattern.test(path)) ?? [];
  if (owner !== undefined) return refuse(args, `It exists only inside ${owner}. ${advice}.`);
  if (!isConfiguredAlias(path, root)) return undefined;
  return refuse(
    args,
    'If the file exists, tsconfig.json lacks its alias. Declare the alias under "imports" in package.json instead. In SvelteKit, you can also run `svelte-kit sync`, and deploy the tsconfig.json that it writes.',
  );
}

/** SvelteKit declares `$lib` in a generated tsconfig.json, which a clean checkout lacks. */
async function resolveLib(
  build: esbuild.PluginBuild,
  args: esbuild.OnResolveArgs,
  root: string,
): Promise<esbuild.OnResolveResult> {
  const { path, kind, importer } = args;
  const target = `./src/${path.slice(1)}`;
  const result = await build.resolve(target, { kind, importer, resolveDir: root });
  if (result.errors.length === 0) return result;
  return {
    ...refuse(args, `There is no ${target}. If $lib is another folder, run \`svelte-kit sync\`.`),
    watchDirs: [dirname(join(root, target))],
  };
}

function isConfiguredAlias(specifier: string, root: string): boolean {
  const aliases = /\balias\s*:\s*\{([^}]*)/g;
  return [...readConfig(root).matchAll(aliases)]
    .flatMap(([, entries = ""]) => [...entries.matchAll(/([^\s,"']+?)(?:\/\*)?["']?\s*:/g)])
    .some(([, name]) => `${specifier}/`.startsWith(`${name}/`));
}

/** A lazy import only warns, because the worker may never reach it. */
function refuse({ path, kind }: esbuild.OnResolveArgs, reason: string): esbuild.OnResolveResult {
  return kind === "import-statement"
    ? { errors: [{ text: `Could not resolve "${path}". ${reason}` }] }
    : { external: true, warnings: [{ text: `Importing "${path}" will fail. ${reason}` }] };
}
