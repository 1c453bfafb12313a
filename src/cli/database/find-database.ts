/** Chooses the database of a command that has its own connection, and names it (ADR 0022). */

import { existsSync } from "node:fs";
import process from "node:process";
import type { TableNames } from "../../db/table-names.js";
import { layerVariables } from "../project/env-files.js";
import {
  checkFilesAgree,
  type Environment,
  type EnvironmentOptions,
  type Variable,
} from "../project/environment.js";
import { readTextFile } from "../project/text-files.js";
import { toPrintable } from "../terminal/output.js";
import { UsageError } from "../usage-error.js";
import {
  CONNECTION_URL_HINT,
  describeDatabase,
  isPostgresUrl,
  isSameDatabase,
  normalizeUrl,
  parseAddress,
} from "./database-url.js";

export interface DatabaseOptions extends EnvironmentOptions {
  readonly url?: string | undefined;
  /** If true, `urlVariable` comes from the flag, and not from package.json. */
  readonly hasVariableFlag?: boolean;
  /** If true, the `--env` files may be meant for the app alone, and need not name a database. */
  readonly importsApp?: boolean;
  readonly isJson?: boolean;
}

export interface Database {
  readonly url: string;
  /** The variable in which the app expects the URL. */
  readonly urlVariable: string;
  readonly source: Variable;
}

const DEFAULT_VARIABLE = "DATABASE_URL";
/** The names that Vercel and Nuxt give to the app's own database. */
const CONVENTIONAL_VARIABLES = ["POSTGRES_URL", "NUXT_DATABASE_URL"];
/** Stands in for a variable's name if the app builds its URL in code. */
const APP_DB = "the worker's db";
const HOW_TO_CHOOSE = `Pass --url-variable NAME or --url, or set "drizzle-queue": { "urlVariable": "NAME" } in package.json.`;

/**
 * An empty variable is an error: a script whose secret is missing must not change another database.
 *
 * @throws {UsageError} If there is no valid URL, or there are several candidates.
 */
export function findDatabase(options: DatabaseOptions, environment: Environment): Database {
  const chosen =
    options.url === undefined
      ? findVariable(options, environment)
      : { name: "--url", value: options.url };
  const url = normalizeUrl(chosen.value, describeSource(chosen));
  const { urlVariable = options.url === undefined ? chosen.name : DEFAULT_VARIABLE } = options;
  return { url, urlVariable, source: chosen };
}

export function announceDatabase(
  options: DatabaseOptions,
  { source }: Database,
  tables?: TableNames,
): void {
  if (!isQuiet(options, source)) tell(`Using ${describe(source, tables)}.`);
}

/** A script may parse stdout and stderr together, so `--json` does not state the obvious. */
function isQuiet({ isJson, isReadOnly, env }: DatabaseOptions, { name, file }: Variable): boolean {
  const changesFoundDatabase = !isReadOnly && file !== undefined && env === undefined;
  return isJson === true && ["--url", DEFAULT_VARIABLE].includes(name) && !changesFoundDatabase;
}

/** Names the database of `dev` or `worker`, and warns if package.json leads to another. */
export function announceAppDatabase(
  { urlVariable }: DatabaseOptions,
  { variables }: Environment,
  url: string,
  tables: TableNames,
): void {
  tell(`Using ${describe(traceUrl(url, variables), tables)}.`);
  const recorded = variables.find(({ name }) => name === urlVariable);
  if (recorded !== undefined && !isSameDatabase(recorded.value, url))
    tell(
      `Other commands use ${describe(recorded)}. Your app overrides that variable, or "urlVariable" in package.json is wrong.`,
    );
}

/**
 * Compares the app's `db` with the database that a flag or an `--env` file names.
 *
 * @param own The database of the command's own connection. Without one, it acts on the app's `db`.
 * @throws {UsageError} If they differ, unless they may be two routes to one database, or a worker
 * uses the variable that package.json names.
 */
export function checkAppDatabase(
  options: DatabaseOptions,
  { variables }: Environment,
  url: string,
  own?: Database,
): void {
  if (!hasDatabaseFlag(options)) return;
  const inFiles = listUrls(variables).filter(({ file }) => file !== undefined);
  const expected = own === undefined ? findAppVariable(options, inFiles) : own.source;
  const accepted = own === undefined ? inFiles : [own.source];
  if (!expected || accepted.some(({ value }) => isSameDatabase(value, url))) return;
  const problem = `Expected ${describe(expected)}, but your app connects to ${describe(traceUrl(url, variables))}.`;
  const mayBeIntended =
    own === undefined ? mayWorkerUse(url, expected, options) : hasSameName(url, expected);
  if (!mayBeIntended)
    refuseChange(
      options,
      problem,
      "Set the variables that your app reads to the expected database.",
    );
  else if (!options.isJson) tell(`Warning: ${problem}`);
}

/** A tunnel or a pooler changes the host, but rarely the database's name. */
const hasSameName = (url: string, { value }: Variable): boolean =>
  parseAddress(url).path === parseAddress(value).path;

function mayWorkerUse(url: string, expected: Variable, { urlVariable }: DatabaseOptions): boolean {
  // The queue may have its own database, whose URL comes from the platform instead of the file.
  const declared = urlVariable && urlVariable !== expected.name && process.env[urlVariable];
  if (declared && isSameDatabase(declared, url)) return true;
  return hasSameName(url, expected) && !Object.values(process.env).includes(url);
}

const hasDatabaseFlag = ({ url, env, hasVariableFlag }: DatabaseOptions): boolean =>
  (url ?? env) !== undefined || hasVariableFlag === true;

/** Stops a command that can change data, and warns one that only reads. */
export function refuseChange(options: DatabaseOptions, problem: string, remedy: string): void {
  if (!options.isReadOnly) throw new UsageError(`${problem} Nothing was changed.\n${remedy}`);
  if (!options.isJson) tell(`Warning: ${problem} ${remedy}`);
}

/** Finds a URL whose name ties it to the app, unlike that of a warehouse, for example. */
function findAppVariable(
  { urlVariable }: DatabaseOptions,
  variables: readonly Variable[],
): Variable | undefined {
  const names = [urlVariable, DEFAULT_VARIABLE, ...CONVENTIONAL_VARIABLES, ...readConfigWords()];
  return listCandidates(variables).find(({ name }) => names.includes(name));
}

function findVariable(options: DatabaseOptions, environment: Environment): Variable {
  const inFiles = environment.variables.filter(({ file }) => file !== undefined);
  const areFilesForApp =
    options.importsApp && (options.hasVariableFlag || !findAppVariable(options, inFiles));
  // An operator who passes --env may have forgotten what the shell's variables are set to.
  const variables = options.env === undefined || areFilesForApp ? environment.variables : inFiles;
  const choose = options.urlVariable === undefined ? inferVariable : findNamedVariable;
  const chosen = choose(options, variables);
  if (chosen === undefined) throw new UsageError(describeMissing(options, environment));
  if (chosen.file === undefined) return chosen;
  checkFilesAgree({ ...options, urlVariable: chosen.name }, environment);
  applyTlsVariables(environment);
  assertComplete(chosen, environment);
  return chosen;
}

/** For a host or a database that expands to nothing, the driver would connect to its default. */
function assertComplete(chosen: Variable, { layers }: Environment): void {
  const written = layerVariables(layers, process.env, true)[chosen.name] ?? "";
  const reference = /\$\{(\w+)[^}]*\}|^\$(\w+)$/.exec(written);
  if (reference === null) return;
  throw new UsageError(
    `${describeSource(chosen)} refers to the variable ${reference[1] ?? reference[2]}, which is not set. Set it, or write out the full URL.`,
  );
}

function findNamedVariable(
  options: DatabaseOptions,
  variables: readonly Variable[],
): Variable | undefined {
  const chosen = variables.find(({ name }) => name === options.urlVariable);
  if (options.hasVariableFlag) return chosen;
  const standard = variables.find(({ name }) => name === DEFAULT_VARIABLE);
  const rank = (variable?: Variable): number =>
    options.env?.lastIndexOf(variable?.file ?? "") ?? -1;
  // The last --env file that sets either variable decides.
  if (rank(standard) > rank(chosen)) return standard;
  const override = listUrls(variables).find(({ name, file }) => name === DEFAULT_VARIABLE && !file);
  if (!chosen?.file || !override || isSameDatabase(chosen.value, override.value)) return chosen;
  // The shell's DATABASE_URL may be left over from another project, or meant for this command.
  if (!options.isReadOnly) throw severalDatabases([chosen, override], "Pass --url-variable NAME.");
  tell("Ignored the shell's DATABASE_URL. To use it, pass --url-variable DATABASE_URL.");
  return chosen;
}

function inferVariable(
  options: DatabaseOptions,
  variables: readonly Variable[],
): Variable | undefined {
  const standard = variables.find(({ name }) => name === DEFAULT_VARIABLE);
  if (standard === undefined) return findSubstitute(options, variables);
  const others = listCandidates(variables).filter(
    ({ value }) => !isSameDatabase(value, standard.value),
  );
  return others.length === 0 ? standard : checkAgainstConfig(options, standard, others);
}

/** Without DATABASE_URL, only a command that reads may use a URL that nothing ties to the app. */
function findSubstitute(
  { isReadOnly }: DatabaseOptions,
  variables: readonly Variable[],
): Variable | undefined {
  const words = readConfigWords();
  const named = listUrls(variables).filter(({ name }) => words.has(name));
  const isTied = ({ name, value }: Variable): boolean =>
    named.some((each) => isSameDatabase(each.value, value)) ||
    (CONVENTIONAL_VARIABLES.includes(name) && !words.has(DEFAULT_VARIABLE));
  const candidates = listCandidates(variables);
  // A config may name a deployed database beside the local one.
  const tied = candidates.filter(
    (each) => isTied(each) && !/(^|_)(PROD|STAG|LIVE)/.test(each.name),
  );
  if (tied.length > 0) return requireOne(tied);
  const only = requireOne(candidates);
  if (only === undefined || isReadOnly) return only;
  throw new UsageError(
    `Found only ${describe(only)}, which may not be your app's database. Nothing was changed.\n${HOW_TO_CHOOSE}`,
  );
}

/** Reads the Drizzle config as text, because running the app's code could change a database. */
function readConfigWords(): ReadonlySet<string> {
  const file = ["ts", "js", "mts", "mjs", "cjs"]
    .map((end) => `drizzle.config.${end}`)
    .find(existsSync);
  const code = file === undefined ? "" : readTextFile(file);
  return new Set(code.replaceAll(/(^|\s)(\/\/.*|\/\*[^]*?\*\/)/g, " ").match(/\w+/g));
}

/** The Drizzle config is enough to doubt DATABASE_URL, but may itself name a deployed database. */
function checkAgainstConfig(
  { env, isJson }: DatabaseOptions,
  standard: Variable,
  others: readonly Variable[],
): Variable {
  const words = readConfigWords();
  if (words.has(DEFAULT_VARIABLE)) return standard;
  if (
    standard.file !== undefined &&
    env === undefined &&
    others.some(({ name }) => words.has(name))
  )
    throw severalDatabases([standard, ...others], HOW_TO_CHOOSE);
  if (!isJson)
    tell(
      `Ignored ${others.map(describeSource).join(" and ")}. To choose, pass --url-variable NAME.`,
    );
  return standard;
}

function requireOne(candidates: readonly Variable[]): Variable | undefined {
  const [first] = candidates;
  if (!first || candidates.every(({ value }) => isSameDatabase(value, first.value))) return first;
  throw severalDatabases(candidates, HOW_TO_CHOOSE);
}

/** Finds the variable that the app's URL came from. */
const traceUrl = (url: string, variables: readonly Variable[]): Variable =>
  listUrls(variables).find(({ value }) => value === url) ??
  listUrls(variables).find(({ value }) => describeDatabase(value) === describeDatabase(url)) ?? {
    name: APP_DB,
    value: url,
  };

/** Lists the shortest name first, because providers add suffixes to that of the ordinary URL. */
const listUrls = (variables: readonly Variable[]): readonly Variable[] =>
  variables
    .filter(({ value }) => isPostgresUrl(value))
    .sort((a, b) => a.name.length - b.name.length);

/** Leaves out scratch databases, and second routes to a database that is listed already. */
function listCandidates(variables: readonly Variable[]): readonly Variable[] {
  const urls = listUrls(variables).filter(({ name }) => !/(^|_)(TEST|SHADOW)(_|$)/.test(name));
  const main = urls.filter(({ name }) => !/POOL|DIRECT(_|$)|MIGRAT|PRISMA|NO_SSL/.test(name));
  const paths = new Set(main.map(({ value }) => parseAddress(value).path));
  return urls.filter((each) => main.includes(each) || !paths.has(parseAddress(each.value).path));
}

/** Copies TLS settings from the env files, so that the CLI connects as the app does. */
function applyTlsVariables({ layers }: Environment): void {
  for (const [name, value] of Object.entries(layerVariables(layers)))
    if (/^PG(SSL|CHANNELBINDING$|REQUIREAUTH$)/.test(name) && value) process.env[name] = value;
}

function describeMissing(
  { urlVariable = DEFAULT_VARIABLE }: DatabaseOptions,
  { files, variables }: Environment,
): string {
  const host = variables.find(({ name }) => /(PG|DB|DATABASE|POSTGRES)_?HOST/.test(name));
  return [
    `No database specified. ${CONNECTION_URL_HINT.replace(DEFAULT_VARIABLE, urlVariable)}`,
    ...files.map((file) => `${file} does not set ${urlVariable}.`),
    ...(host
      ? [`This command needs a whole URL, not parts such as ${host.name}. ${HOW_TO_CHOOSE}`]
      : []),
  ].join("\n");
}

const severalDatabases = (candidates: readonly Variable[], remedy: string): UsageError =>
  new UsageError(
    `Found several databases:\n  ${candidates.map((each) => describe(each)).join("\n  ")}\n${remedy}`,
  );

export const describeSource = ({ name, file }: Variable): string =>
  file ? `${name} in ${file}` : name;

const describe = (variable: Variable, tables?: TableNames): string =>
  `${describeDatabase(variable.value)}${tables ? ` (tables ${tables.schema}.${tables.prefix}*)` : ""}, from ${describeSource(variable)}`;

const tell = (message: string): boolean => process.stderr.write(`${toPrintable(message)}\n`);
