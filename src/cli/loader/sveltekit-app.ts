/**
 * Finds a SvelteKit app and reads its settings. Its configuration is read as text, because running
 * it needs development dependencies.
 */
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { foldersUpwards } from "../project/folders.js";

/** Returns the app's folder. The importer may be outside it, in another package of a monorepo. */
export function findAppRoot(importerFolder: string): string {
  const folders = foldersUpwards(importerFolder);
  return (
    [process.cwd(), ...folders].find((folder) => existsSync(join(folder, "src/app.html"))) ??
    folders.find((folder) => existsSync(join(folder, "package.json"))) ??
    process.cwd()
  );
}

/** Returns the text of the Svelte and Vite configurations, without comments. */
export const readConfig = (root: string): string =>
  ["svelte", "vite"]
    .flatMap((tool) => ["js", "ts", "mjs", "mts"].map((end) => join(root, `${tool}.config.${end}`)))
    .filter(existsSync)
    .map((file) => readFileSync(file, "utf8"))
    .join("\n")
    .replace(/((["'`])(?:\\.|(?!\2).)*\2)|\/\/.*|\/\*[\s\S]*?\*\//g, "$1");

/**
 * Returns a string option, `fallback` if it is not set, or undefined if its value is computed.
 *
 * @param key A regular expression that matches up to the end of the option's name.
 */
export function readOption(root: string, key: string, fallback: string): string | undefined {
  const pattern = String.raw`\b${key}\b(?:["']?\s*:\s*["']([^"'\\]*)["']\s*[,}])?`;
  const match = new RegExp(pattern).exec(readConfig(root));
  return match === null ? fallback : match[1];
}
