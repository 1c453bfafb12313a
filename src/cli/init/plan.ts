/** Works out everything that `init` will change, so that any doubt stops it before it writes. */
import { posix } from "node:path";
import type { TableOptions } from "../../db/table-names.js";
import { type FileChange, readSources, type Sources } from "./app-files.js";
import { type AppPackage, formatKitCommand, planSettings, readAppPackage } from "./app-package.js";
import { findDbModule } from "./db-module.js";
import {
  type Filters,
  findConfigFile,
  isSupabase,
  type KitConfig,
  planFilters,
  readKitConfig,
  toList,
} from "./kit-config.js";
import { hasMigrations, planMigration } from "./migration.js";
import { assertNamesAreFree, planSchemaFile } from "./schema-file.js";
import {
  chooseTableOptions,
  findExistingTables,
  type ResolvedTableOptions,
  widenFilters,
  withoutDefaults,
} from "./table-options.js";
import { chooseQueueFolder, formatTables, planQueueFiles } from "./templates.js";

export interface InitFlags {
  readonly config?: string;
  readonly db?: string;
  readonly dir?: string;
  readonly "schema-file"?: string;
  readonly push?: boolean;
}

export interface InitPlan {
  readonly changes: readonly FileChange[];
  readonly notes: readonly string[];
  /** The commands to run next. */
  readonly next: readonly string[];
}

/** @throws {UsageError} If something is unclear, or would fail later. */
export async function planInit(flags: InitFlags, chosen: TableOptions): Promise<InitPlan> {
  const configFile = findConfigFile(flags.config);
  const app = readAppPackage();
  const config = await readKitConfig(configFile);
  const sources = readSources([...toList(config.schema), flags["schema-file"], flags.db]);
  const db = findDbModule(sources, flags.db);
  const existing = findExistingTables(sources, config, chosen);
  const tableOptions = existing ?? chooseTableOptions(config, chosen);
  if (existing === undefined) assertNamesAreFree(sources, tableOptions);
  const filters = widenFilters(config, tableOptions, app.kit.isV1);
  const tables = formatTables(tableOptions, definesSchema(sources, tableOptions));
  const folder = chooseQueueFolder(db, flags.dir);
  const code = [
    ...(existing ? [] : [planSchemaFile(sources, config, tables, flags["schema-file"])]),
    ...planFilters(configFile, config, filters),
    ...planQueueFiles(folder, db, tableOptions),
  ];
  const request = {
    config: { ...config, ...filters },
    kitBin: app.kit.bin,
    tableOptions,
    tables,
    isInSchema: existing !== undefined,
    generateCommand: formatKitCommand(app, "generate", configFile),
  };
  const migration = flags.push ? [] : planMigration(request);
  const worker = posix.join(folder, `worker${db.extension}`);
  const isFirstMigration = !flags.push && !hasMigrations(config);
  const apply = flags.push || isFirstMigration || onlyPushes(app) ? "push" : "migrate";
  return {
    changes: [...code, ...migration, planSettings({ worker, ...withoutDefaults(tableOptions) })],
    notes: [
      ...describeTableOptions(tableOptions, config, filters),
      ...(isFirstMigration ? [PUSH_NOTE] : []),
    ],
    next: [formatKitCommand(app, apply, configFile), `${app.exec} drizzle-queue dev`],
  };
}

function onlyPushes({ scripts }: AppPackage): boolean {
  const text = JSON.stringify(scripts);
  return text.includes("drizzle-kit push") && !text.includes("migrat");
}

const definesSchema = (sources: Sources, { schema }: ResolvedTableOptions): boolean =>
  [...sources.values()].some((code) => code.replaceAll("'", '"').includes(`pgSchema("${schema}")`));

const PUSH_NOTE =
  "This app had no migrations, so the next step is push. If you prefer migrate, run that instead: the new migration creates only the queue's tables, and leaves yours alone.";

function describeTableOptions(
  tableOptions: ResolvedTableOptions,
  config: KitConfig,
  filters: Filters,
): string[] {
  const { schema, prefix } = tableOptions;
  return [
    `The queue's tables are named ${prefix}*, in the schema ${schema}.`,
    isSupabase(config) &&
      (schema === "public"
        ? "Warning: Supabase serves public over HTTP, so your jobs may be publicly accessible."
        : "They are not in public, because Supabase serves that schema over HTTP."),
    filters.schemaFilter !== undefined &&
      `schemaFilter now includes ${schema}, so push manages every table in that schema.`,
  ].filter((note) => note !== false);
}
