/** Reads the variables that Next.js and Vite inline, which a deployment may set only at the build. */
import { basename } from "node:path";
import process from "node:process";
import { type EnvVariables, layerVariables } from "../project/env-files.js";
import type { Environment } from "../project/environment.js";

const PUBLIC_NAME = /^(NEXT_PUBLIC|VITE)_/;
const LOCAL_FILE = /\.local(\.|$)/;

export interface PublicVariables {
  /** All of them, since a package or a computed name may read any. */
  readonly defaults: EnvVariables;
  readonly warnings: readonly string[];
}

/** A `.local` file describes the machine that builds, so no value comes from it, even in part. */
export function readPublicVariables({ files, layers }: Environment): PublicVariables {
  const shared = layers.filter((_, index) => !LOCAL_FILE.test(basename(files[index] ?? "")));
  const [stored, inlined] = [selectPublic(shared), selectPublic(layers)];
  const local = Object.keys(inlined).filter((name) => inlined[name] !== stored[name]);
  // Without the file, a reference to one of its variables is left unexpanded.
  const written = layerVariables(shared, process.env, true);
  const isIncomplete = (name: string): boolean =>
    local.includes(name) && /\$[{\w]/.test(written[name] ?? "");
  const warning = `The worker gets no value from a .local file, so it may differ from your web app in ${local.join(", ")}. If that file has the values for production, set them in the shell of the build, or where the worker runs.`;
  return {
    defaults: Object.fromEntries(Object.entries(stored).filter(([name]) => !isIncomplete(name))),
    warnings: local.length === 0 ? [] : [warning],
  };
}

const selectPublic = (layers: readonly EnvVariables[]): EnvVariables =>
  Object.fromEntries(
    Object.entries({ ...layerVariables(layers), ...process.env })
      .filter(([name]) => PUBLIC_NAME.test(name))
      .map(([name, value = ""]) => [name, value]),
  );
