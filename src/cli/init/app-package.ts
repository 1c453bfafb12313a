/** The app's package.json, installed packages and package manager. */
import { existsSync, readFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import process from "node:process";
import { UsageError } from "../command.js";
import { type FileChange, findUpwards, lineEndingOf, readJson } from "./app-files.js";

export interface AppPackage {
  readonly manager: string;
  /** The command that runs an installed executable, such as `npx`. */
  readonly exec: string;
  readonly scripts: Readonly<Record<string, string>>;
  readonly kit: { readonly bin: string; readonly isV1: boolean };
}

interface Manifest {
  readonly version: string;
  readonly packageManager?: string;
  readonly scripts?: Readonly<Record<string, string>>;
  readonly bin?: Readonly<Record<string, string>>;
  readonly peerDependencies?: Readonly<Record<string, string>>;
  readonly "drizzle-queue"?: object;
}

const EXEC: Readonly<Record<string, string>> = { pnpm: "pnpm exec", yarn: "yarn", bun: "bunx" };
const LOCK_FILES = ["pnpm-lock.yaml", "bun.lock", "bun.lockb", "yarn.lock", "package-lock.json"];

/** @throws {UsageError} If a package that the generated code needs is missing or too old. */
export function readAppPackage(): AppPackage {
  if (!existsSync("package.json"))
    throw new UsageError("There is no package.json here. Run init in your app's folder.");
  const { packageManager, scripts = {} } = readJson<Manifest>("package.json");
  const manager = detectManager(packageManager);
  const { peerDependencies: peers = {} } = findInstalled("drizzle-queue", "0", manager);
  for (const name of ["drizzle-orm", "zod"])
    findInstalled(name, String(peers[name]).replace(/^\D*([\d.]+).*/, "$1"), manager);
  // With 0.30, every push after the first fails, because it cannot read our expression indexes.
  const { folder, bin, version } = findInstalled("drizzle-kit", "0.31.0", manager);
  const kit = { bin: join(folder, bin?.["drizzle-kit"] ?? ""), isV1: !version.startsWith("0.") };
  return { manager, exec: EXEC[manager] ?? "npx", scripts, kit };
}

function detectManager(declared: string | undefined): string {
  const lockFile = basename(findUpwards(LOCK_FILES) ?? "");
  const hint = declared || lockFile || process.env["npm_config_user_agent"] || "";
  return /^(pnpm|yarn|bun)/.exec(hint)?.[0] ?? "npm";
}

function findInstalled(
  name: string,
  oldest: string,
  manager: string,
): Manifest & { readonly folder: string } {
  const install = `${manager} ${manager === "npm" ? "install" : "add"}${name === "drizzle-kit" ? " -D" : ""} ${name}`;
  const path = findUpwards([`node_modules/${name}/package.json`]);
  if (path === undefined) throw new UsageError(`${name} is not installed. Run: ${install}`);
  const found = { ...readJson<Manifest>(path), folder: dirname(path) };
  if (found.version.localeCompare(oldest, "en", { numeric: true }) >= 0) return found;
  throw new UsageError(
    `${name} ${found.version} is too old. Run: ${install}@${oldest.split(".", 2).join(".")}`,
  );
}

/** Prefers the app's own script, which may load its environment. */
export function formatKitCommand(app: AppPackage, command: string, configFile: string): string {
  if (!/^drizzle\.config\.(ts|js|json)$/.test(configFile))
    return `${app.exec} drizzle-kit ${command} --config ${configFile}`;
  const script = [`db:${command}`, command].find((name) =>
    app.scripts[name]?.endsWith(`drizzle-kit ${command}`),
  );
  return script ? `${app.manager} run ${script}` : `${app.exec} drizzle-kit ${command}`;
}

/** Adds the `drizzle-queue` key to package.json, keeping the file's formatting. */
export function planSettings(settings: object): FileChange {
  const before = readFileSync("package.json", "utf8");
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
