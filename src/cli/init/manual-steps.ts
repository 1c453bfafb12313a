/**
 * Finds the TLS settings and relations that the user must copy into a new db. It only looks for
 * mentions: a needless step takes a moment to dismiss, but a missing one would go unnoticed.
 */
import { readFileSync } from "node:fs";
import { formatList } from "../../feature-admin/format.js";
import { listImportedFiles, removeComments } from "../loader/analyze.js";
import { findFiles, SOURCE_EXTENSION, type Sources, toAppPath } from "./app-files.js";
import { isV1 } from "./app-package.js";
import { type Driver, findConnectingCode } from "./db-module.js";

const RELATIONS = /\b(relations|defineRelations(Part)?)\b/;
const UNEXPORTED_RELATIONS = /(?<!export const \w+=)\brelations\(/;

/** Reads every file that may decide how the app connects, starting with the most likely ones. */
export async function readAppFiles(sources: Sources, configFile: string): Promise<Sources> {
  const roots = [...findConnectingCode(sources).keys(), configFile];
  const imported = (await listImportedFiles(roots)).map(toAppPath).sort();
  const settings = findFiles(".", /\.(json5?|ya?ml)$/).filter((path) => /\bconfig\//.test(path));
  const files = new Map<string, string>();
  for (const path of new Set([...roots, ...imported, ...sources.keys(), ...settings])) {
    const text = readFileSync(path, "utf8");
    files.set(path, SOURCE_EXTENSION.test(path) ? await removeComments(text, path) : text);
  }
  return files;
}

function nameFiles(files: Sources, patternOf: (path: string) => RegExp): string | undefined {
  const paths = [...files].flatMap(([path, code]) => (patternOf(path).test(code) ? path : []));
  return paths.length === 0 ? undefined : formatList(paths);
}

/** Returns what the user must do so that the worker has the app's TLS, if anything. */
export function planTlsStep(files: Sources, driver: Driver): string | undefined {
  const isBun = [...files.values()].some((code) => code.includes("drizzle-orm/bun-sql"));
  const names = nameFiles(files, () => (isBun ? /\b(ssl|PGSSL|tls)/ : /\b(ssl|PGSSL)/));
  if (names === undefined) return undefined;
  const hint = driver === "pg" ? " Replace a mode such as ssl: 'require' with ssl: true." : "";
  return `Copy the TLS settings in ${names} to the connection option, as ssl or as parameters of the URL, with the conditions, constants and imports that they need. If your app and your Drizzle config differ, follow the app.${hint}`;
}

/** Returns what the user must do so that the worker has the app's relations, if anything. */
export function planRelationsStep(files: Sources, schema: readonly string[]): string | undefined {
  const isOld = !isV1("drizzle-orm");
  // Before Drizzle 1.0, the `schema` option already has the relations that schema files export.
  const names = nameFiles(files, (path) =>
    isOld && schema.includes(path) ? UNEXPORTED_RELATIONS : RELATIONS,
  );
  if (names === undefined) return undefined;
  return isOld
    ? `Add the relations in ${names} to the schema option, as in schema: { ...schema, ...relations }, unless your schema exports them. Import them, or copy them from a file that connects to the database.`
    : `Pass drizzle() the same relations option as your app does. Copy it from ${names}, with the constants and imports that it needs.`;
}
