/** Adds the queue's tables to a file that drizzle-kit reads. */
import { existsSync } from "node:fs";
import { posix } from "node:path";
import { UsageError } from "../command.js";
import { blankComments, type FileChange, readText, type Sources, toAppPath } from "./app-files.js";
import { restyleLike } from "./code-style.js";
import { hasGeneratedNotice, seemsGenerated } from "./generated-files.js";
import { isSchemaFile, type KitConfig, toList } from "./kit-config.js";
import { type ResolvedTableOptions, TABLES } from "./table-options.js";
import { TABLE_EXPORTS, type TablesCode } from "./templates.js";

export const listSchemaFiles = (sources: Sources, config: KitConfig): string[] =>
  [...sources.keys()].filter(
    (path) => isSchemaFile(config, path) && !path.includes("node_modules/"),
  );

/** @throws {UsageError} If one of the app's own tables has the name or export of a queue table. */
export function assertNamesAreFree(
  sources: Sources,
  { schema, prefix }: ResolvedTableOptions,
): void {
  const tables = TABLES.map((table) => prefix + table);
  for (const [path, code] of sources) {
    for (const [, name = "", table = ""] of code.matchAll(
      /export const (\w+) = \w*Table\(\s*["']([^"']+)/g,
    )) {
      if (TABLE_EXPORTS.includes(name))
        throw new UsageError(`${path} exports ${name}, as the queue does. Rename that export.`);
      if (schema === "public" && tables.includes(table))
        throw new UsageError(`${path} already defines "${table}". Pass another --prefix.`);
    }
  }
}

/**
 * Creates a file if the config's folder or glob would match it, and otherwise extends one.
 *
 * @throws {UsageError} If no file matches the config, or only generated ones do.
 */
export function planSchemaFile(
  sources: Sources,
  config: KitConfig,
  { imports, exports }: TablesCode,
  option: string | undefined,
): FileChange {
  const files = listSchemaFiles(sources, config);
  const path = option ? toAppPath(option) : chooseFile(config, files);
  if (path === undefined || files[0] === undefined || !isSchemaFile(config, path))
    throw new UsageError(
      `Pass --schema-file <file> to choose the file for the queue's tables. It must match the schema of your drizzle-kit config: ${toList(config.schema).join(", ")}`,
    );
  assertHandwritten(path, Boolean(option));
  if (!existsSync(path)) {
    const text = restyleLike(files[0], imports === "" ? exports : `${imports}\n${exports}`);
    return { path, text, action: "create" };
  }
  const before = readText(path);
  const at = /\bimport\s|\bexport\s|$/.exec(blankComments(before))?.index;
  const end = restyleLike(path, `${before.endsWith("\n") ? "" : "\n"}\n${exports}`);
  const text = before.slice(0, at) + restyleLike(path, imports) + before.slice(at) + end;
  return { path, text, action: "update" };
}

function assertHandwritten(path: string, isNamedByUser: boolean): void {
  // A path is only a hint, which the user overrules by naming the file.
  if (isNamedByUser ? hasGeneratedNotice(path) : seemsGenerated(path))
    throw new UsageError(
      `${path} looks generated. If its generator removed the queue's tables, drizzle-kit would drop them. Add the path of a new file to the schema list of your drizzle-kit config, and run init with --schema-file <that path>.`,
    );
}

function chooseFile(config: KitConfig, files: readonly string[]): string | undefined {
  const added = files
    .map((path) => posix.join(path, "..", posix.basename(path).replace(/^[^.]*/, "queue")))
    .filter((path) => isSchemaFile(config, path) && !existsSync(path));
  const named = files.filter((path) => /(^|\/)schema\.\w+$/.test(path));
  return [...added, ...named, ...files].find((path) => !seemsGenerated(path)) ?? files[0];
}
