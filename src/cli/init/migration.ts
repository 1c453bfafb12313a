/**
 * Runs the app's drizzle-kit on a copy of its migrations, so that a failure changes nothing, and
 * the SQL can be checked before it joins them.
 */
import { spawnSync } from "node:child_process";
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join, relative } from "node:path";
import process from "node:process";
import { stripVTControlCharacters } from "node:util";
import { UsageError } from "../command.js";
import { type FileChange, toAppPath } from "./app-files.js";
import { isV1 } from "./app-package.js";
import { extendSnapshot, listFiles, placeLast, readHistory, SNAPSHOT } from "./history.js";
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

export const outFolder = (config: KitConfig): string => config.out ?? "drizzle";

export interface Migration {
  readonly changes: readonly FileChange[];
  readonly notes: readonly string[];
}

interface Generated {
  readonly changes: readonly FileChange[];
  readonly output: string;
}

export const sqlOf = (changes: readonly FileChange[]): string =>
  changes.find(({ path }) => path.endsWith(".sql"))?.text ?? "";

/**
 * Returns the files of a migration that creates the queue's tables and nothing else.
 *
 * @throws {UsageError} If drizzle-kit fails, or the app's own changes cannot be left out.
 */
export function planMigration(request: MigrationRequest): Migration {
  const { config, tableOptions, isInSchema, generateCommand } = request;
  const out = outFolder(config);
  const isMigrated = (path: string): boolean =>
    readFileSync(path, "utf8").includes(`"${tableOptions.prefix}jobs"`);
  if (isInSchema && listFiles(out, /\.sql$/).some(isMigrated)) return { changes: [], notes: [] };
  // Without a snapshot, drizzle-kit would create the app's tables again, so they are left out.
  const hasSnapshots = readHistory(out) === "snapshots";
  const generated = generateInCopy(request, hasSnapshots ? toList(config.schema) : []);
  const problem = findProblem(generated, tableOptions);
  if (problem === undefined) return { changes: generated.changes, notes: [] };
  const changes = hasSnapshots && !isInSchema ? generateApart(request) : undefined;
  if (changes === undefined)
    throw new UsageError(
      `${problem}\n\nRun \`${generateCommand}\` first, check its SQL, and then run init again. If this app uses drizzle-kit push, pass --push.`,
    );
  const finding = sqlOf(generated.changes)
    ? "Your schema has changes that are in no migration yet"
    : "drizzle-kit could not compare your schema with your migrations";
  const note = `${finding}, which \`${generateCommand}\` will show. The new migration creates only the queue's tables.`;
  return { changes, notes: [note] };
}

function findProblem(
  { changes, output }: Generated,
  { schema, prefix }: ResolvedTableOptions,
): string | undefined {
  const sql = sqlOf(changes);
  // drizzle-kit exits with 0 after many errors, and when it cannot ask about a rename.
  if (!sql.includes(`"${prefix}jobs"`))
    return `drizzle-kit did not generate the migration, so nothing was changed. It printed:\n\n${output}`;
  const replaced = changes.find(({ action, path }) => action === "update" && path.endsWith(".sql"));
  if (replaced) return `The migration would overwrite ${replaced.path}.`;
  const ours = [...TABLES.map((name) => `"${prefix}${name}"`), `SCHEMA "${schema}";`];
  const pending = sql
    .replaceAll("--> statement-breakpoint", "")
    .split(/(?<=;)\s*\n/)
    .find((statement) => statement.trim() && !ours.some((name) => statement.includes(name)));
  return (
    pending && `Your schema has changes that are in no migration yet, such as:\n\n${pending.trim()}`
  );
}

/** Ignores the app's schema, whose changes may be unfinished, or in a handwritten migration. */
function generateApart(request: MigrationRequest): FileChange[] | undefined {
  if (isV1("drizzle-kit")) return undefined;
  const generated = generateInCopy(request, []);
  const snapshot = generated.changes.find(({ path }) => SNAPSHOT.test(path));
  if (snapshot?.action !== "create" || findProblem(generated, request.tableOptions))
    return undefined;
  const text = extendSnapshot(snapshot.text, outFolder(request.config));
  if (text === undefined) return undefined;
  return generated.changes.map((change) => (change === snapshot ? { ...change, text } : change));
}

/** Generates from the queue's tables and `own`, which is the app's schema or nothing. */
function generateInCopy(
  { config, kitBin, tables, isInSchema }: MigrationRequest,
  own: readonly string[],
): Generated {
  // Inside the app, so that imports resolve. drizzle-kit 0.x also needs a relative `out`.
  const folder = mkdtempSync(".drizzle-queue-init-");
  const [out, tablesFile] = [`${folder}/out`, `${folder}/tables.ts`];
  // Ctrl-C then ends only drizzle-kit, and the folder is still removed.
  const ignore = (): void => undefined;
  process.on("SIGINT", ignore);
  try {
    const schema = own.length > 0 && isInSchema ? own : [...own, tablesFile];
    const filter = (path: string): boolean => own.length > 0 || !SNAPSHOT.test(path);
    // drizzle-kit 0.x fails on a `meta` folder without a journal.
    if (readHistory(outFolder(config)).endsWith("snapshots"))
      cpSync(outFolder(config), out, { recursive: true, dereference: true, filter });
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
    const changes = findChanges(out, outFolder(config));
    return { changes: changes.map((change) => placeLast(change, outFolder(config))), output };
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
