/** Combines the variables of the shell with those of the env files. */
import { existsSync } from "node:fs";
import process from "node:process";
import { describeDatabase, isPostgresUrl } from "../database/database-url.js";
import { UsageError } from "../usage-error.js";
import { type EnvVariables, findEnvFiles, layerVariables, readEnvFile } from "./env-files.js";

/** The flags that choose the environment, and what the command does with it. */
export interface EnvironmentOptions {
  readonly env?: readonly string[] | undefined;
  /** The variable that holds the database's URL, if a flag or package.json names it. */
  readonly urlVariable?: string | undefined;
  /** If true, env files that disagree cause a warning instead of an error. */
  readonly isReadOnly?: boolean;
  /** The default of NODE_ENV, for a command that sets it. */
  readonly defaultMode?: string | undefined;
}

export const TABLE_VARIABLES = {
  schema: "DRIZZLE_QUEUE_SCHEMA",
  prefix: "DRIZZLE_QUEUE_PREFIX",
} as const;

export interface Variable {
  readonly name: string;
  readonly value: string;
  /** Undefined if the value is the shell's. */
  readonly file?: string | undefined;
}

export interface Environment {
  /** The value of NODE_ENV that chose the files. */
  readonly mode: string;
  /** The `--env` files, or else the ones that the app's framework would load. Later files win. */
  readonly files: readonly string[];
  /** The same files, in Vite's order if the app may or may not use Vite. */
  readonly viteFiles: readonly string[];
  /** The contents of each file. */
  readonly layers: readonly EnvVariables[];
  /** What the app sees. The shell wins over the files, except that `--env` chooses the target. */
  readonly variables: readonly Variable[];
}

/** Templates leave these in `.env`. They must not switch `worker` or `dev` to the other's files. */
const STANDARD_MODE_PATTERN = /^(dev(elopment)?|local|test|prod(uction)?|)$/i;

function chooseMode(named: readonly EnvVariables[] | undefined, defaultMode: string): string {
  // The mode "local" selects the files that do not depend on a mode.
  const mode = layerVariables(named ?? findEnvFiles("local").map(readEnvFile))["NODE_ENV"] ?? "";
  return STANDARD_MODE_PATTERN.test(mode) ? defaultMode : mode;
}

/** @throws {UsageError} If an `--env` file cannot be read. */
export function readEnvironment(options: EnvironmentOptions): Environment {
  const { env, defaultMode = "development" } = options;
  const named = env?.map(readEnvFile);
  const mode = process.env["NODE_ENV"] || chooseMode(named, defaultMode);
  const files = env ?? findEnvFiles(mode);
  // Next.js skips `.env.local` in tests, so `.env.test` wins in both orders.
  const viteFiles = env ?? (mode === "test" ? files : findEnvFiles(mode, "vite"));
  const layers = named ?? files.map(readEnvFile);
  return { mode, files, viteFiles, layers, variables: mergeWithShell(options, { files, layers }) };
}

function mergeWithShell(
  { env, urlVariable = "DATABASE_URL" }: EnvironmentOptions,
  { files, layers }: Pick<Environment, "files" | "layers">,
): readonly Variable[] {
  const targetNames = [urlVariable, ...Object.values(TABLE_VARIABLES)];
  const variables = new Map<string, Variable>(
    Object.entries(process.env).map(([name, value = ""]) => [name, { name, value }]),
  );
  for (const [name, value] of Object.entries(layerVariables(layers))) {
    const overrides = env !== undefined && (targetNames.includes(name) || isPostgresUrl(value));
    const file = files[layers.findLastIndex((layer) => name in layer)];
    if (overrides || !(name in process.env)) variables.set(name, { name, value, file });
  }
  return [...variables.values()];
}

/**
 * Sets the variables that the app's modules expect, and NODE_ENV if there is a default for it.
 *
 * @throws {UsageError} If the files disagree about the database, or their order is unclear.
 */
export function applyEnvironment(
  options: EnvironmentOptions,
  environment: Environment,
  overrides: EnvVariables,
): void {
  // These come first, because the files' values may refer to them.
  Object.assign(process.env, overrides);
  checkFilesAgree(options, environment);
  checkOrderIsClear(options, environment, (name) => name !== "NODE_ENV");
  for (const { name, value, file } of mergeWithShell(options, environment))
    if (file !== undefined && !(name in overrides)) process.env[name] = value;
  if (options.defaultMode !== undefined) process.env["NODE_ENV"] = environment.mode;
}

/** @throws {UsageError} If the app may use Vite, whose order gives a needed variable another value. */
export function checkOrderIsClear(
  { isReadOnly }: EnvironmentOptions,
  { mode, files, viteFiles, layers }: Environment,
  isNeeded: (name: string) => boolean,
): void {
  const inVite = layerVariables(viteFiles.map((file) => layers[files.indexOf(file)] ?? {}));
  const names = Object.entries(layerVariables(layers))
    .filter(([name, value]) => isNeeded(name) && !(name in process.env) && value !== inVite[name])
    .map(([name]) => name);
  if (names.length === 0) return;
  const problem = `.env.local and .env.${mode} disagree about ${names.join(", ")}. Vite prefers .env.${mode}, and other tools .env.local.`;
  if (isReadOnly) return void process.stderr.write(`${problem} Using .env.local.\n`);
  throw new UsageError(
    `${problem} Nothing was changed.\nKeep each variable in only one of them, or name the files to use, of which the last wins. For Vite's order: --env ${viteFiles.join(" --env ")}`,
  );
}

export function announceEnvFiles({ mode, files, variables }: Environment): void {
  if (files.length === 0) return;
  const stated = variables.find(({ name }) => name === "NODE_ENV");
  const ignored =
    stated?.file === undefined || stated.value === mode
      ? ""
      : ` Ignored NODE_ENV=${stated.value} in ${stated.file}: to use it, set it in the shell.`;
  process.stderr.write(`Read ${files.join(", ")} with NODE_ENV=${mode}.${ignored}\n`);
  // An app that picks its own file with dotenv would get a mix of two environments.
  for (const { name, value } of variables.filter((each) =>
    /(^|_)(ENV|ENVIRONMENT|STAGE)$/.test(each.name),
  )) {
    const other = `.env.${value}`;
    if (name !== "NODE_ENV" && existsSync(other) && !files.some((file) => file.endsWith(other)))
      process.stderr.write(
        `Warning: ${name} is ${value}, but the values above take precedence if your app loads ${other}. Pass --env ${other}.\n`,
      );
  }
}

/** Runs `load`, and then undoes its changes to the driver's variables. */
export async function preserveDriverVariables<T>(load: () => Promise<T>): Promise<T> {
  const original = getDriverVariables();
  const loaded = await load();
  // node-postgres rereads these for each connection, so a PGPORT from a file or from the app's
  // own dotenv call could redirect the CLI to another server when it reconnects.
  for (const [name] of getDriverVariables()) delete process.env[name];
  Object.assign(process.env, Object.fromEntries(original));
  return loaded;
}

const getDriverVariables = (): [string, string | undefined][] =>
  Object.entries(process.env).filter(([name]) => /^PG[A-Z]/.test(name));

/**
 * Tools differ in which files they read: drizzle-kit and dotenv ignore `.env.local`. So if two
 * files name different databases, only the operator knows which one is meant.
 */
export function checkFilesAgree(
  { env, isReadOnly, urlVariable = "DATABASE_URL" }: EnvironmentOptions,
  { mode, files, layers }: Environment,
): void {
  if (env !== undefined || urlVariable in process.env) return;
  // In tests, no tool prefers `.env.local` to the files that override it.
  const isRival = (index: number): boolean =>
    mode !== "test" || !files[index]?.endsWith(".env.local");
  const steps = layers.map((_, index) => layerVariables(layers.slice(0, index + 1)));
  for (const name of Object.keys(steps.at(-1) ?? {})) {
    if (name in process.env) continue;
    const databases = steps.map(({ [name]: value = "" }) =>
      isPostgresUrl(value) ? describeDatabase(value) : undefined,
    );
    const chosen = databases.at(-1);
    const other = databases.findLast(
      (each, index) => each !== undefined && each !== chosen && isRival(index),
    );
    if (chosen === undefined || other === undefined) continue;
    const loser = files[databases.indexOf(other)];
    const winner = files[databases.indexOf(chosen, databases.lastIndexOf(other))];
    const problem = `${loser} and ${winner} set ${name} to different databases: ${other} and ${chosen}.`;
    if (isReadOnly) return void process.stderr.write(`${problem} Using ${winner}.\n`);
    throw new UsageError(
      `${problem} Nothing was changed.\nName the files to use, of which the last wins: --env ${loser} --env ${winner}`,
    );
  }
}
