/** Chooses a schema and prefix for the queue's tables that `drizzle-kit push` can see. */

import { type TableOptions, tableNames } from "../../db/table-names.js";
import { UsageError } from "../command.js";
import { isDeclared } from "../project/packages.js";
import type { Sources } from "./app-files.js";
import { isV1 } from "./app-package.js";
import { type Filters, isSupabase, type KitConfig, passesFilter, toList } from "./kit-config.js";

export interface ResolvedTableOptions {
  readonly schema: string;
  readonly prefix: string;
}

const DEFAULTS: ResolvedTableOptions = { schema: "public", prefix: "queue_" };
/** `push` drops unknown tables in a schema that it manages, so the name must be ours alone. */
const OWN_SCHEMA = "drizzle_queue";
const MAX_PREFIX_BYTES = 33;

/** The names of the tables, without their prefix. */
export const TABLES: readonly string[] = Object.values(tableNames({ prefix: "" })).flatMap(
  (name) => /^"public"\."(\w+)"$/.exec(name)?.[1] ?? [],
);

/** Omits the options that have their default value. */
export const withoutDefaults = ({ schema, prefix }: ResolvedTableOptions): TableOptions => ({
  ...(schema !== DEFAULTS.schema && { schema }),
  ...(prefix !== DEFAULTS.prefix && { prefix }),
});

/**
 * Returns the schema and prefix of the queue tables that the app already defines, if any.
 *
 * @throws {UsageError} If they are computed and no flag names them, or they contradict a flag.
 */
export function findExistingTables(
  sources: Sources,
  config: KitConfig,
  flags: TableOptions,
): ResolvedTableOptions | undefined {
  const code = [...sources.values()].filter((text) => text.includes("drizzle-queue/")).join("\n");
  const call = /\bcreateQueueTables\(([^)]*)\)/.exec(code)?.[1];
  const hasDefaults =
    /export\s*(\*|\{[^}]*\bqueueJobs\b[^}]*\})\s*from\s*["']drizzle-queue\/schema/.test(code) ||
    toList(config.schema).some((path) => path.includes("drizzle-queue/dist/"));
  if (call === undefined && !hasDefaults) return undefined;
  const tableOptions = readTableOptions(call ?? "", flags);
  for (const key of ["schema", "prefix"] as const)
    if ((flags[key] ?? tableOptions[key]) !== tableOptions[key])
      throw new UsageError(
        `Your schema already has the queue's tables with the ${key} "${tableOptions[key]}". Omit --${key}.`,
      );
  return tableOptions;
}

function readTableOptions(options: string, { schema, prefix }: TableOptions): ResolvedTableOptions {
  const literal = /(schema|prefix)\s*:\s*["']([^"']*)["']/g;
  const written = [...options.matchAll(literal)].map(([, key, value]) => [key, value]);
  const isComputed = /\w/.test(options.replaceAll(literal, ""));
  if (!isComputed) return { ...DEFAULTS, ...Object.fromEntries(written) };
  if (schema !== undefined && prefix !== undefined) return { schema, prefix };
  throw new UsageError(
    `Cannot read the options of createQueueTables(${options}). Pass them as --schema and --prefix.`,
  );
}

/** Version 4 can also be used through its core package. */
const POSTGRAPHILE_PACKAGES = ["postgraphile", "postgraphile-core"];

/** Names the product that serves the app's schema `public` over HTTP, if there is one. */
export function findPublicApi(config: KitConfig): string | undefined {
  if (isSupabase(config)) return "Supabase";
  return POSTGRAPHILE_PACKAGES.some(isDeclared) ? "PostGraphile" : undefined;
}

/** Prefers a prefix that `tablesFilter` already matches: such apps may share their database. */
export function chooseTableOptions(config: KitConfig, flags: TableOptions): ResolvedTableOptions {
  const filter = toList(config.tablesFilter);
  const prefixes = filter.flatMap(
    (glob) => /^[\w-]+(?=\*$)/.exec(glob)?.[0].concat("queue_") ?? [],
  );
  const prefix = [DEFAULTS.prefix, ...prefixes].find(
    (candidate) => candidate.length <= MAX_PREFIX_BYTES && passesAll(candidate, filter),
  );
  const canUsePublic =
    findPublicApi(config) === undefined && passesFilter("public", toList(config.schemaFilter));
  return {
    schema: flags.schema ?? (canUsePublic ? "public" : OWN_SCHEMA),
    prefix: flags.prefix ?? prefix ?? DEFAULTS.prefix,
  };
}

const passesAll = (prefix: string, filter: readonly string[]): boolean =>
  TABLES.every((table) => passesFilter(prefix + table, filter));

/**
 * Widens the filters by the queue's tables and nothing else, since `push` drops every table that
 * the filters match and the app does not define.
 *
 * @throws {UsageError} If that is not possible.
 */
export function widenFilters(config: KitConfig, { schema, prefix }: ResolvedTableOptions): Filters {
  const tables = toList(config.tablesFilter);
  // Without a filter, drizzle-kit 0.x manages `public`, and 1.0 manages every schema.
  const schemas = toList(config.schemaFilter ?? (isV1("drizzle-kit") ? [] : "public"));
  const tablesFilter = [...tables, `${prefix}{${TABLES.join(",")}}`];
  const schemaFilter = [...schemas, schema];
  if (!passesAll(prefix, tablesFilter))
    throw new UsageError(
      `tablesFilter excludes ${prefix}* tables. Remove that pattern, or pass another --prefix.`,
    );
  const isSchemaVisible = passesFilter(schema, schemas);
  if (!isSchemaVisible && (schema === "public" || !passesFilter(schema, schemaFilter)))
    throw new UsageError(
      `schemaFilter excludes the schema "${schema}". Add it yourself if push may manage everything in it, or pass another --schema.`,
    );
  return {
    ...(!passesAll(prefix, tables) && { tablesFilter }),
    ...(!isSchemaVisible && { schemaFilter }),
  };
}
