/** Reads the app's drizzle-kit config, and extends its filters. */
import { existsSync, readFileSync } from "node:fs";
import { UsageError } from "../command.js";
import { importModule } from "../loader.js";
import {
  blankComments,
  type FileChange,
  lineEndingOf,
  matchesGlob,
  readJson,
  toAppPath,
} from "./app-files.js";

type Patterns = string | readonly string[] | undefined;

export interface KitConfig {
  readonly dialect?: string;
  readonly schema?: Patterns;
  readonly out?: string;
  readonly tablesFilter?: Patterns;
  readonly schemaFilter?: Patterns;
  readonly dbCredentials?: {
    readonly url?: string;
    readonly host?: string;
    readonly port?: number;
  };
  readonly entities?: { readonly roles?: { readonly provider?: string } };
}

/** The filters that need to change, each with all of its patterns. */
export type Filters = Readonly<Partial<Record<"tablesFilter" | "schemaFilter", readonly string[]>>>;

export const toList = (patterns: Patterns): readonly string[] => [patterns ?? []].flat();

/** @throws {UsageError} If there is no such file. */
export function findConfigFile(option: string | undefined): string {
  const defaults = ["ts", "js", "json", "mts", "mjs", "cjs"].map((end) => `drizzle.config.${end}`);
  const file = option ?? defaults.find((name) => existsSync(name));
  if (file !== undefined) return toAppPath(file);
  throw new UsageError(
    "There is no drizzle.config.ts here. Run init in the package where you run drizzle-kit, or pass --config <file>.",
  );
}

/** @throws {UsageError} If the file does not load, or is not for PostgreSQL. */
export async function readKitConfig(file: string): Promise<KitConfig> {
  if (!existsSync(file)) throw new UsageError(`File not found: ${file}.`);
  const exports = file.endsWith(".json") ? { default: readJson(file) } : await importModule(file);
  const config = (exports["default"] ?? exports) as KitConfig;
  if (config.dialect === "postgresql") return config;
  throw new UsageError(
    `drizzle-queue needs PostgreSQL, but the dialect in ${file} is ${JSON.stringify(config.dialect)}.`,
  );
}

export function isSupabase({ dbCredentials, entities }: KitConfig): boolean {
  const { url, host, port } = dbCredentials ?? {};
  const address = (url ?? `${host}:${port}`).replace(/^.*@/, "");
  return (
    entities?.roles?.provider === "supabase" ||
    /^(\w+:\/\/)?[^/]*(\.supabase\.(co|com)|:54322)([:/?]|$)/.test(address)
  );
}

/** drizzle-kit's rule: a name must match some pattern, and no negated pattern may exclude it. */
export function passesFilter(name: string, filter: readonly string[]): boolean {
  const negated = filter.filter((glob) => glob.startsWith("!"));
  if (negated.length > 0) return !negated.some((glob) => matchesGlob(name, glob.slice(1)));
  return filter.length === 0 || filter.some((glob) => matchesGlob(name, glob));
}

/** @throws {UsageError} If a filter is computed, so that its text cannot be edited. */
export function planFilters(file: string, config: KitConfig, filters: Filters): FileChange[] {
  const before = readFileSync(file, "utf8");
  let text = before;
  for (const [key, patterns] of Object.entries(filters)) {
    const isSet = config[key as keyof Filters] !== undefined;
    const property = isSet
      ? new RegExp(String.raw`(["']?)\b${key}\1\s*:\s*(\[[^\]]*\]|"[^"]*"|'[^']*')(?=\s*[,}])`, "g")
      : /(["']?)\bdialect\1\s*:\s*("\w+"|'\w+')/g;
    const [match, another] = blankComments(text).matchAll(property);
    const [whole = "", keyQuote = "", value = ""] = match ?? [];
    const list = `[${patterns.map((glob) => JSON.stringify(glob)).join(", ")}]`;
    if (!match || another || /[^\s[\],]/.test(value.replaceAll(/"[^"]*"|'[^']*'/g, "")))
      throw new UsageError(`Set ${key}: ${list} in ${file}, and run init again.`);
    const entry = `${keyQuote}${key}${keyQuote}: ${value.includes("'") ? list.replaceAll('"', "'") : list}`;
    const start = text.slice(0, match.index);
    const indent = /\n([ \t]*)$/.exec(start)?.[1];
    const gap = indent === undefined ? " " : lineEndingOf(text) + indent;
    const kept = isSet ? "" : `${whole},${gap}`;
    text = start + kept + entry + text.slice(match.index + whole.length);
  }
  return text === before ? [] : [{ path: file, text, action: "update" }];
}
