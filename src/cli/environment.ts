/** Combines the variables of the shell with those of the env files. */
import { existsSync } from "node:fs";
import process from "node:process";
import { UsageError } from "./command.js";
import { describeDatabase, isPostgresUrl } from "./database-url.js";
import { type EnvVariables, findEnvFiles, layerVariables, readEnvFile } from "./env-files.js";

/** The flags that choose the environment, and what the command does with it. */
export interface EnvironmentOptions {
  readonly env?: readonly string[] | undefined;
  /** The variable that holds the database's URL, if a flag or package.json names it. */
  readonly urlVariable?: string | undefined;
  /** If true, env files that disagree about the database cause a warning instead of an error. */
  readonly isReadOnly?: boolean;
}

export interface Variable {
  readonly name: string;
  readonly value: string;
  /** Undefined if the value is the shell's. */
  readonly file?: string | undefined;
}

export interface Environment {
  /** The value of NODE_ENV that chose the files. */
  readonly mode: string;
  /** The `--env` files, or else the ones that Next.js would load. Later files win. */
  readonly files: readonly string[];
  /** The contents of each file. */
  readonly layers: readonly EnvVariables[];
  /** What the app sees. The shell wins over the files, except that `--env` chooses the database. */
  readonly variables: readonly Variable[];
}

/** Templates leave these in `.env`. They must not switch `worker` or `dev` to the other's files. */
const STANDARD_MODE_PATTERN = /^(dev(elopment)?|local|test|prod(uction)?|)$/i;

function chooseMode(env: readonly string[] | undefined, defaultMode: string): string {
  // The mode "local" selects the files that do not depend on a mode.
  const mode = layerVariables((env ?? findEnvFiles("local")).map(readEnvFile))["NODE_ENV"] ?? "";
  return STANDARD_MODE_PATTERN.test(mode) ? defaultMode : mode;
}

/** @throws {UsageError} If an `--env` file cannot be read. */
export function readEnvironment(
  { env, urlVariable = "DATABASE_URL" }: EnvironmentOptions,
  defaultMode = "development",
): Environment {
  const mode = process.env["NODE_ENV"] || chooseMode(env, defaultMode);
  const files = env ?? findEnvFiles(mode);
  const layers = files.map(readEnvFile);
  const variables = new Map<string, Variable>(
    Object.entries(process.env).map(([name, value = ""]) => [name, { name, value }]),
  );
  for (const [name, value] of Object.entries(layerVariables(layers))) {
    const overrides = env !== undefined && (name === urlVariable || isPostgresUrl(value));
    const file = files[layers.findLastIndex((layer) => name in layer)];
    if (overrides || !(name in process.env)) variables.set(name, { name, value, file });
  }
  return { mode, files, layers, variables: [...variables.values()] };
}

/**
 * Sets the variables that the app's modules expect, and NODE_ENV if there is a default for it.
 *
 * @throws {UsageError} If an `--env` file cannot be read, or the files disagree about the database.
 */
export function loadAppEnvironment(options: EnvironmentOptions, defaultMode?: string): Environment {
  const environment = readEnvironment(options, defaultMode);
  checkFilesAgree(options, environment);
  for (const { name, value, file } of environment.variables)
    if (file !== undefined) process.env[name] = value;
  if (defaultMode !== undefined) process.env["NODE_ENV"] = environment.mode;
  return environment;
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

/** Runs `load` with the app's variables, and the URL's variable set to the CLI's own database. */
export async function withAppEnvironment<T>(
  { url, urlVariable }: { readonly url: string; readonly urlVariable: string },
  env: readonly string[] | undefined,
  load: () => Promise<T>,
): Promise<T> {
  const original = getDriverVariables();
  process.env[urlVariable] = url;
  loadAppEnvironment({ env, urlVariable });
  // `--url` overrides the `--env` files.
  process.env[urlVariable] = url;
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
  { files, layers }: Environment,
): void {
  if (env !== undefined || urlVariable in process.env) return;
  const steps = layers.map((_, index) => layerVariables(layers.slice(0, index + 1)));
  for (const name of Object.keys(steps.at(-1) ?? {})) {
    if (name in process.env) continue;
    const databases = steps.map(({ [name]: value = "" }) =>
      isPostgresUrl(value) ? describeDatabase(value) : undefined,
    );
    const chosen = databases.at(-1);
    const other = databases.findLast((each) => each !== undefined && each !== chosen);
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
