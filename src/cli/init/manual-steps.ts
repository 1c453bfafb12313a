/**
 * Finds the TLS settings and relations that the user must copy into a new db. It only looks for
 * mentions: a needless step takes a moment to dismiss, but a wrong copy would go unnoticed.
 */
import { readFileSync } from "node:fs";
import { listExports, listImportedFiles, removeComments } from "../loader/analyze.js";
import { findFiles, toAppPath } from "./app-files.js";
import { isV1 } from "./app-package.js";
import type { Driver } from "./db-module.js";
import type { Project } from "./next-step.js";
import { listSchemaFiles } from "./schema-file.js";

/** The files that may decide how the app connects, in groups, with the most likely group first. */
export type Candidates = readonly (readonly (readonly [path: string, code: string])[])[];

/** Whether options of the client or of `drizzle()` may come from anywhere, as by injection. */
const hasIndirectOptions = (code: string): boolean =>
  /(Pool|Client|SQL)\(\s*[^\s{)]|(postgres|drizzle)\([^,;{]*,\s*[^\s{]|\.\.\./.test(code) ||
  /\bconnection\b(?!: (\{|[\w.]*env\b))|neon|vercel/.test(code) ||
  (/\bschema\s*[:,}]/.test(code) && !/import [^;"]*\bschema\b/.test(code));

const SETS_VARIABLE = /process\.env[.["\w\]]+[+?|]*=[^=]/;

/**
 * If the app visibly connects with the worker's URL, then its other files and the Drizzle config
 * have no say, except by changing a variable.
 *
 * @param modules The files in which the app connects, with their normalized code.
 * @param hasUrl Whether they name the variable that the worker will use.
 */
export async function readCandidates(
  { sources, configFile }: Pick<Project, "sources" | "configFile">,
  modules: ReadonlyMap<string, string>,
  hasUrl: boolean,
): Promise<Candidates> {
  const connecting = [...modules.keys()];
  const settings = findFiles(".", /\.(json5?|ya?ml)$/).filter((path) => /\bconfig\//.test(path));
  const others = await read([...sources.keys(), ...settings].filter((path) => path !== configFile));
  const codes = [...modules.values()];
  const isDirect = hasUrl && codes.join().includes("drizzle(") && !codes.some(hasIndirectOptions);
  return [
    await read(connecting),
    await readImported(connecting),
    others.filter(([, code]) => !isDirect || SETS_VARIABLE.test(code)),
    isDirect ? [] : await readImported([configFile]),
  ];
}

const read = (paths: readonly string[]): Promise<Candidates[number]> =>
  Promise.all(
    paths.map(async (path) => [path, await removeComments(readFileSync(path, "utf8"), path)]),
  );

const readImported = async (paths: readonly string[]): Promise<Candidates[number]> =>
  read((await listImportedFiles(paths)).map(toAppPath).sort());

/** Names the matching files of the first group that has any, or returns an empty string. */
const findMentions = (
  candidates: Candidates,
  matches: (code: string, path: string) => boolean,
): string =>
  candidates
    .map((files) => files.flatMap(([path, code]) => (matches(code, path) ? path : [])).join(", "))
    .find((paths) => paths !== "") ?? "";

const COLUMN = /\w+:(\w+\.)?(boolean|text|varchar|jsonb?)\(/g;

/** Matches a property or variable of that name, unless it is just `false`, or a table's column. */
const setsOption = (code: string, name: string): boolean =>
  new RegExp(String.raw`(?<![\w/-]|\w )(${name})["'\]\s?|]*(?!:\s*false\b)[:,}=)]`).test(
    code.includes("drizzle-orm/pg-core") ? code.replaceAll(COLUMN, "") : code,
  );

/** The worker gets a whole URL from its variable, with any sslmode that it has. */
const WHOLE_URL = /["'`]postgres(ql)?:\/\/[^"'`$]*["'`]/g;
const URL_PARAMETER =
  /[?&]ssl=(?!false)|\bssl(mode|rootcert|cert)\b(?!=disable)|PGSSL\w*["\]?|]*=[^=]/;
/** drizzle-kit and postgres.js accept these, but node-postgres does not. */
const SSL_MODE = /\bssl"?:[^,]*"(require|allow|prefer|verify-full)"/;

/** Returns what the user must do so that the worker has the app's TLS, if anything. */
export function planTlsStep(candidates: Candidates, driver: Driver): string | undefined {
  const isBun = candidates[0]?.some(([, code]) => code.includes("drizzle-orm/bun-sql"));
  const setsSsl = (code: string): boolean => setsOption(code, isBun ? "ssl|tls" : "ssl");
  const editsUrl = (code: string): boolean => URL_PARAMETER.test(code.replaceAll(WHOLE_URL, ""));
  const files = findMentions(candidates, (code) => setsSsl(code) || editsUrl(code));
  if (files === "") return undefined;
  const hasMode = findMentions(candidates, (code) => SSL_MODE.test(code)) !== "";
  const hint = driver === "pg" && hasMode ? " Replace a mode such as require with true." : "";
  return `Copy the TLS settings in ${files} to the connection option, as ssl or as parameters of the URL, with the conditions, constants and imports that they need.${hint}`;
}

/** Returns what the user must do so that the worker has the app's relations, if anything. */
export async function planRelationsStep(
  candidates: Candidates,
  { sources, config }: Pick<Project, "sources" | "config">,
): Promise<string | undefined> {
  if (isV1("drizzle-orm")) {
    const files =
      findMentions(candidates, (code) => setsOption(code, "relations")) ||
      findMentions(candidates, (code) => code.includes("defineRelations"));
    if (files === "") return undefined;
    return `Pass drizzle() the same relations option as your app does. Copy it from ${files}, with the constants and imports that it needs.`;
  }
  // Before Drizzle 1.0, relations are part of `schema`, so only those defined elsewhere are missing.
  const schemaFiles = listSchemaFiles(sources, config);
  const inSchema = await listExports(schemaFiles);
  const files = findMentions(
    candidates,
    (code, path) =>
      !schemaFiles.includes(path) &&
      namesOfRelations(code).some((name) => !inSchema.includes(name)),
  );
  if (files === "") return undefined;
  return `Add the relations in ${files} to the schema option, as in schema: { ...schema, ...relations }. Import them, or copy them if that file connects to the database.`;
}

/** The names to which a file assigns its calls of `relations()`, or "" for a call without one. */
function namesOfRelations(code: string): string[] {
  const callee = /\brelations as (\w+)[^;]*"drizzle-orm/.exec(code)?.[1] ?? "relations";
  const calls = code.matchAll(new RegExp(String.raw`\b(?:(\w+)=)?(?:\w+\.)?${callee}\(`, "g"));
  return /"drizzle-orm(\/relations)?"/.test(code) ? [...calls].map(([, name = ""]) => name) : [];
}
