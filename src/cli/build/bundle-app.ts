/** Builds the loader's bundle of a file, without secrets, and lists what went into it. */
import { readFileSync } from "node:fs";
import { isAbsolute, relative, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import * as esbuild from "esbuild";
import { isFile } from "../loader/app-paths.js";
import { chooseDraft } from "../loader/bundle.js";
import { buildFinal } from "../loader/final-build.js";
import { describeLoadError } from "../loader/import-modules.js";
import { ES_PACKAGE, isEsPackage } from "../loader/packages.js";
import { findAppRoot } from "../loader/sveltekit-app.js";
import { declaresVariables } from "../loader/sveltekit-env.js";
import { UsageError } from "../usage-error.js";
import { formatArgument, isCode } from "./paths.js";
import type { SecretTest } from "./secrets.js";

/** A bundled file as plain JavaScript, in which the tracer looks for the files that it reads. */
export interface Source {
  readonly path: string;
  readonly code: string;
  /** The specifiers that lead to other bundled files. */
  readonly bundled: readonly string[];
}

export interface AppBundle {
  readonly name: string;
  readonly outputs: readonly esbuild.OutputFile[];
  readonly sources: readonly Source[];
  /** The imported data files. The secret ones are not inlined, but read at run time. */
  readonly data: readonly string[];
  /** The installed files that the bundle loads. */
  readonly externals: readonly string[];
  readonly warnings: readonly string[];
}

/** @throws {UsageError} If the file does not compile. */
export async function bundleApp(
  file: string,
  name: string,
  isSecret: SecretTest,
): Promise<AppBundle> {
  const fail = async (error: unknown): Promise<never> => {
    throw new UsageError(`${file} could not be built:\n${await describeLoadError(error)}`);
  };
  const draft = await chooseDraft(
    [file],
    [{ name: "secrets", setup: (build) => deferSecrets(build, isSecret) }],
  ).catch(fail);
  const output = { outfile: name, sourcemap: "linked" } as const;
  const outputs = await buildFinal([file], draft, output).catch(fail);
  const inputs = Object.entries(draft.inputs)
    .map(([key, { imports }]) => ({
      path: resolve(key.replace(/(\?\w+| with \{.*\})+$/, "")),
      imports,
    }))
    .filter(({ path }) => isFile(path));
  const sources: Source[] = [];
  for (const { path, imports } of inputs.filter((input) => isCode(input.path))) {
    const bundled = imports.filter((each) => !each.external && !each.path.startsWith("commonjs:"));
    sources.push({
      path,
      code: await toJavaScript(path),
      bundled: bundled.flatMap(({ original }) => original ?? []),
    });
  }
  return {
    name,
    outputs,
    sources,
    data: inputs.map(({ path }) => path).filter((path) => !isCode(path) || isSecret(path)),
    externals: Object.values(draft.inputs)
      .flatMap(({ imports }) => imports.filter(({ external }) => external))
      .map(({ path }) => (isEsPackage(path) ? fileURLToPath(path.slice(ES_PACKAGE.length)) : path))
      .filter((path) => isAbsolute(path) && isFile(path)),
    warnings: draft.warnings.map((text) =>
      text.replace(
        /(p)ass --no-bundle/i,
        "$1ass --include for the packages, files or folders that it needs, or import the file statically",
      ),
    ),
  };
}

async function toJavaScript(path: string): Promise<string> {
  const { code } = await esbuild
    .transform(readFileSync(path), {
      loader: /\.[cm]?ts$/.test(path) ? "ts" : "tsx",
      target: "node20",
      charset: "utf8",
      define: { "import.meta.dirname": "__dirname", "import.meta.resolve": "require.resolve" },
      tsconfigRaw: { compilerOptions: { experimentalDecorators: true } },
      // A file that is imported as text need not compile.
    })
    .catch(() => ({ code: "" }));
  return code;
}

function deferSecrets(build: esbuild.PluginBuild, isSecret: SecretTest): void {
  build.onLoad({ filter: /^/, namespace: "file" }, ({ path, suffix, with: { type } }) => {
    if (!isSecret(path)) return undefined;
    const location = `__runtime.relocate(${JSON.stringify(path)})`;
    const value =
      suffix === "" && type !== "text" && /\.(json|[cm]?js)$/.test(path)
        ? `__source.meta.require(${location})`
        : `require("node:fs").readFileSync(${location}, "utf8")`;
    const name = formatArgument(relative(".", path));
    const message = `The build left out ${name} as a secret. Mount it, or if it is no secret, build again with --include ${name}\n`;
    // Keeps the error's code, by which an app may tell that an optional file is missing.
    const contents = `try { module.exports = ${value}; } catch (error) {
      if (require("node:fs").existsSync(${location})) throw error;
      throw Object.assign(new Error(${JSON.stringify(message)} + error.message), { code: error.code });
    }`;
    return { contents, loader: "js" };
  });
  // The loader's own module exports only the variables that are set now.
  build.onLoad(
    { filter: /^\$env\/static\//, namespace: "sveltekit" },
    ({ path, pluginData: root }) => {
      const contents = `module.exports = require("${path.replace("static", "dynamic")}").env;`;
      return declaresVariables(root) ? undefined : { contents, resolveDir: root };
    },
  );
}

/** Returns the variables without which the `worker` command would refuse to load a file. */
export const listStaticVariables = ({ path, code }: Source): readonly string[] =>
  [...code.matchAll(/^(?:im|ex)port \{([^}]*)\} from "\$env\/static\//gm)]
    .filter(() => !declaresVariables(findAppRoot(path)))
    .flatMap(([, names = ""]) => names.match(/(?<=(?:^|,)\s*)[\w$]+/g) ?? []);
