/** Loads what bundlers let an app import besides code: text, style sheets and `server-only`. */
import { readFileSync } from "node:fs";
import type * as esbuild from "esbuild";

export function setUpAssets(build: esbuild.PluginBuild): void {
  // A worker runs on a server, but the `react-server` condition would break `react-dom/server`.
  build.onResolve({ filter: /^server-only$/ }, ({ path }) => ({ path, namespace: "empty" }));
  build.onResolve({ filter: /\.css$/ }, (args) => resolveStyleSheet(build, args));
  build.onLoad({ filter: /^/, namespace: "empty" }, () => ({ contents: "", loader: "js" }));
  build.onLoad({ filter: /^/, namespace: "file" }, loadAsset);
}

/** A style sheet that only the app's bundler can find must not stop a worker. */
async function resolveStyleSheet(
  build: esbuild.PluginBuild,
  { path, kind, resolveDir, pluginData, with: attributes }: esbuild.OnResolveArgs,
): Promise<esbuild.OnResolveResult | undefined> {
  if (pluginData !== undefined || attributes["type"] === "text") return undefined;
  const found = await build.resolve(path, { kind, resolveDir, pluginData: resolveStyleSheet });
  const isPlain = found.path.endsWith(".css") && !path.endsWith(".module.css");
  return isPlain ? { path: found.path } : { path, namespace: "empty" };
}

function loadAsset({
  path,
  suffix,
  with: attributes,
}: esbuild.OnLoadArgs): esbuild.OnLoadResult | undefined {
  if (suffix === "?raw" || attributes["type"] === "text")
    return { contents: readFileSync(path), loader: "text" };
  if (!path.endsWith(".css")) return undefined;
  const text = `Only your bundler can apply "${suffix}". This import gives the file's text, like "?raw".`;
  return {
    // As CommonJS, it allows imports of class names too.
    contents: `module.exports = ${JSON.stringify(readFileSync(path, "utf8"))};`,
    loader: "js",
    warnings: suffix === "" ? [] : [{ text }],
  };
}
