/** The app's package.json, and its drizzle-kit. */
import { existsSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { UsageError } from "../command.js";
import { detectManager, findInstalled } from "../project/packages.js";
import { type FileChange, lineEndingOf, readJson, readText } from "./app-files.js";

export interface AppPackage {
  readonly manager: string;
  /** The command that runs an installed executable, such as `npx`. */
  readonly exec: string;
  readonly scripts: Readonly<Record<string, string>>;
  readonly kitBin: string;
}

interface Manifest {
  readonly scripts?: Readonly<Record<string, string>>;
  readonly "drizzle-queue"?: object;
}

const EXEC: Readonly<Record<string, string>> = { pnpm: "pnpm exec", yarn: "yarn", bun: "bunx" };

/** @throws {UsageError} If this is not the folder of a package. */
export function readAppPackage(): AppPackage {
  if (!existsSync("package.json"))
    throw new UsageError("There is no package.json here. Run init in your app's folder.");
  const { scripts = {} } = readJson<Manifest>("package.json");
  const manager = detectManager();
  const { folder = "", bin } = findInstalled("drizzle-kit") ?? {};
  const kitBin = join(folder, bin?.["drizzle-kit"] ?? "");
  // The app may need Bun's APIs, and plain bunx runs Node.
  const exec = "bun" in process.versions ? "bunx --bun" : (EXEC[manager] ?? "npx");
  return { manager, exec, scripts, kitBin };
}

export const isV1 = (name: "drizzle-orm" | "drizzle-kit"): boolean =>
  /^[1-9]/.test(findInstalled(name)?.version ?? "");

/** Adds the `drizzle-queue` key to package.json, keeping the file's formatting. */
export function planSettings(settings: object): FileChange {
  const before = readText("package.json");
  const manifest = readJson<Manifest>("package.json");
  const indent = /^[ \t]+(?=")/m.exec(before)?.[0] ?? "";
  const format = (value: object): string =>
    JSON.stringify(value, null, indent).replaceAll("\n", lineEndingOf(before));
  const added = { "drizzle-queue": { ...manifest["drizzle-queue"], ...settings } };
  const text =
    "drizzle-queue" in manifest || Object.keys(manifest).length === 0
      ? before.replace(/\{[^]*\}/, () => format({ ...manifest, ...added }))
      : before.replace(/\s*\}(?=\s*$)/, () => `,${format(added).slice(1)}`);
  return { path: "package.json", text, action: "update" };
}
