/**
 * Writes the source of SvelteKit's environment modules. They read `process.env` when they run, so
 * no secret is written into the bundle.
 */
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import type { OnLoadResult } from "esbuild";
import { readOption } from "./sveltekit-app.js";

export const ENV_MODULE_PATTERN: RegExp =
  /^(\$(env\/static|env\/dynamic|app\/env)\/(private|public)|\$app\/env(ironment)?|@sveltejs\/kit\/env)$/;

/** Returns the module for a specifier that matches `ENV_MODULE_PATTERN`. */
export function loadEnvModule(specifier: string, root: string): OnLoadResult {
  // src/env.ts imports this, but SvelteKit is usually not installed in production.
  if (specifier === "@sveltejs/kit/env")
    return { contents: "export const defineEnvVars = (variables) => variables;" };
  const [scope, timing, access] = specifier.split("/");
  if (access === undefined) return { contents: appEnvironment(root) };
  if (scope === "$app") return declaredVariables(findDeclarations(root), access === "public");
  if (!declaresVariables(root))
    return prefixedVariables(root, timing === "static", access === "public");
  return timing === "static"
    ? { contents: `export * from "$app/env/${access}";` }
    : { contents: `export const env = require("$app/env/${access}");` };
}

const findDeclarations = (root: string): string | undefined =>
  ["src/env.ts", "src/env.js"].find((file) => existsSync(join(root, file)));

/** In SvelteKit 3, `$env` is another name for `$app/env`. In 2, src/env.ts can be anything. */
export function declaresVariables(root: string): boolean {
  const file = findDeclarations(root);
  const source = file === undefined ? "" : readFileSync(join(root, file), "utf8");
  return /\bdefineEnvVars\b|\bexport const variables\b/.test(source);
}

function appEnvironment(root: string): string {
  const built = join(root, "build/client/_app/version.json");
  const version =
    existsSync(built) && process.env["NODE_ENV"] !== "development"
      ? (JSON.parse(readFileSync(built, "utf8")) as { version: string }).version
      : readOption(root, String.raw`version\s*:\s*\{[^}]*?\bname`, String(Date.now()));
  return `export const browser = false, building = false, dev = process.env.NODE_ENV === "development";
    ${version === undefined ? "" : `export const version = ${JSON.stringify(version)};`}`;
}

/** SvelteKit 2 tells public variables from private ones by their prefix. */
function prefixedVariables(root: string, isStatic: boolean, isPublic: boolean): OnLoadResult {
  const prefixes = [
    readOption(root, "publicPrefix", "PUBLIC_"),
    readOption(root, "privatePrefix", ""),
  ];
  const [own, other] = isPublic ? prefixes : prefixes.reverse();
  if (own === undefined || other === undefined)
    return failure(
      "SvelteKit's publicPrefix or privatePrefix is computed. Write it as a plain string, or read process.env here.",
    );
  const literal = (text: string): string => text.replace(/\W/g, "\\$&");
  const pattern = new RegExp(`^${other === "" ? "" : `(?!${literal(other)})`}${literal(own)}`);
  if (!isStatic)
    return {
      contents: `export const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => ${pattern}.test(name)));`,
    };
  const exports = Object.keys(process.env)
    .filter((name) => pattern.test(name) && /^[a-z_$][\w$]*$/i.test(name))
    .map((name) => `const _${name} = process.env.${name}; export { _${name} as ${name} };`);
  return { contents: `export {}; ${exports.join("\n")}` };
}

/**
 * SvelteKit 3 declares variables in src/env.ts, with schemas that give defaults and conversions.
 * The module is CommonJS because its names are not known until that file runs.
 */
function declaredVariables(file: string | undefined, isPublic: boolean): OnLoadResult {
  if (file === undefined)
    return failure(
      "There is no src/env.ts. Declare the app's variables there, or read process.env here.",
    );
  const contents = `
    function parse(schema, value) {
      if (!schema && value === undefined) throw new Error("Value is missing.");
      if (!schema) return value;
      const result = schema["~standard"]?.validate(value) ?? { value: schema(value) };
      if (result instanceof Promise || result.value instanceof Promise)
        throw new Error("Async validators are not supported.");
      if (result.issues) throw new Error(result.issues.map((issue) => issue.message).join("; "));
      return result.value;
    }
    const problems = [];
    for (const [name, config] of Object.entries(require("./${file}").variables)) {
      try {
        const value = parse(config.schema, process.env[name]);
        if (Boolean(config.public) === ${isPublic}) exports[name] = value;
      } catch (error) {
        problems.push("\\n  " + name + ": " + (error?.message ?? error));
      }
    }
    if (problems.length > 0)
      throw new Error("Set these environment variables as ${file} declares them:" + problems.join(""));`;
  return { contents };
}

const failure = (text: string): OnLoadResult => ({ errors: [{ text }] });
