/**
 * Runs the app's drizzle-kit on a copy of its migrations, so that a failure changes nothing, and
 * the SQL can be checked before it joins them.
 */
import { spawnSync } from "node:child_process";
import {
  cpSync,
  existsSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join, relative } from "node:path";
import process from "node:process";
import { stripVTControlCharacters } from "node:util";
import { UsageError } from "../command.js";
import { type FileChange, toAppPath } from "./app-files.js";
import { type KitConfig, toList } from "./kit-config.js";
import { type ResolvedTableOptions, TABLES } from "./table-options.js";
import type { TablesCode } from "./templates.js";

export interface MigrationRequest {
  readonly config: KitConfig;
  readonly kitBin: string;
  readonly tableOptions: ResolvedTableOptions;
  readonly tables: TablesCode;
  /** Whether the app's schema already exports the queue's tables. */
  readonly isInSchema: boolean;
  /** The command with which the app generates its own migrations. */
  readonly generateCommand: string;
}

const KIT_TIMEOUT_MS = 120_000;

const outFolder = (config: KitConfig): string => config.out ?? "drizzle";

const listFiles = (folder: string, pattern: RegExp): string[] =>
  (existsSync(folder) ? readdirSync(folder, { recursive: true, encoding: "utf8" }) : [])
    .filter((name) => pattern.test(name))
    .map((name) => join(folder, name))
    .sort();

/** Whether drizzle-kit has generated a migration before. */
export const hasMigrations = (config: KitConfig): boolean =>
  listFiles(outFolder(config), /snapshot\.json$/).length > 0;

/**
 * Returns the files of a migration that creates the queue's tables and nothing else.
 *
 * @throws {UsageError} If drizzle-kit fails, or the app has schema changes without a migration.
 */
export function planMigration(request: MigrationRequest): FileChange[] {
  const { config, tableOptions, isInSchema, generateCommand } = request;
  const jobsTable = `"${tableOptions.prefix}jobs"`;
  const isMigrated = (path: string): boolean => readFileSync(path, "utf8").includes(jobsTable);
  if (isInSchema && listFiles(outFolder(config), /\.sql$/).some(isMigrated)) return [];
  const { changes, output } = generateInCopy(request);
  const sql = changes.find(({ path }) => path.endsWith(".sql"))?.text ?? "";
  const advice = `Run \`${generateCommand}\` first, and then init again. If this app uses drizzle-kit push, pass --push.`;
  // drizzle-kit exits with 0 after many errors, and when it cannot ask about a rename.
  if (!sql.includes(jobsTable))
    throw new UsageError(
      `drizzle-kit did not generate the migration, so nothing was changed. It printed:\n\n${output}\n\n${advice}`,
    );
  const ours = [
    ...TABLES.map((name) => `"${tableOptions.prefix}${name}"`),
    `SCHEMA "${tableOptions.schema}";`,
  ];
  const pending = sql
    .replaceAll("--> statement-breakpoint", "")
    .split(/(?<=;)\s*\n/)
    .find((statement) => statement.trim() && !ours.some((name) => statement.includes(name)));
  if (pending === undefined) return changes;
  throw new UsageError(
    `Your schema has changes that are in no migration yet, such as:\n\n${pending.trim()}\n\n${advice}`,
  );
}

function generateInCopy({ config, kitBin, tables, isInSchema }: MigrationRequest): {
  readonly changes: FileChange[];
  readonly output: string;
} {
  // Inside the app, so that imports resolve. drizzle-kit 0.x also needs a relative `out`.
  const folder = mkdtempSync(".drizzle-queue-init-");
  const [out, tablesFile] = [`${folder}/out`, `${folder}/tables.ts`];
  // Ctrl-C then ends only drizzle-kit, and the folder is still removed.
  const ignore = (): void => undefined;
  process.on("SIGINT", ignore);
  try {
    // Without migrations, the app's own tables may have been pushed, so they are left out.
    const own = hasMigrations(config) ? toList(config.schema) : [];
    const schema = own.length > 0 && isInSchema ? own : [...own, tablesFile];
    if (existsSync(outFolder(config)))
      cpSync(outFolder(config), out, { recursive: true, dereference: true });
    writeFileSync(tablesFile, tables.imports + tables.exports);
    const staged = { ...config, schema, out, dbCredentials: undefined };
    writeFileSync(`${folder}/config.ts`, `export default ${JSON.stringify(staged)};`);
    const args = [kitBin, "generate", "--config", `${folder}/config.ts`, "--name", "queue"];
    const { stdout, stderr, error } = spawnSync(process.execPath, args, {
      encoding: "utf8",
      stdio: ["ignore", "pipe", "pipe"],
      timeout: KIT_TIMEOUT_MS,
    });
    const output = stripVTControlCharacters([stdout, stderr, error?.message].join("\n")).trim();
    return { changes: findChanges(out, outFolder(config)), output };
  } finally {
    process.off("SIGINT", ignore);
    rmSync(folder, { recursive: true, force: true });
  }
}

const findChanges = (copy: string, original: string): FileChange[] =>
  listFiles(copy, /\.(sql|json)$/).flatMap((file): FileChange[] => {
    const path = toAppPath(join(original, relative(copy, file)));
    const text = readFileSync(file, "utf8");
    if (!existsSync(path)) return [{ path, text, action: "create" }];
    return readFileSync(path, "utf8") === text ? [] : [{ path, text, action: "update" }];
  });
