/** Decides once which database and tables a command acts on (ADR 0022). */

import { type TableNames, type TableOptions, tableNames } from "../../db/table-names.js";
import { shellQuote } from "../../feature-admin/format.js";
import { isReadableFile } from "../project/env-files.js";
import {
  applyEnvironment,
  checkOrderIsClear,
  type Environment,
  readEnvironment,
  TABLE_VARIABLES,
  type Variable,
} from "../project/environment.js";
import { readSettings } from "../project/settings.js";
import { UsageError } from "../usage-error.js";
import {
  type Database,
  type DatabaseOptions,
  describeSource,
  findDatabase,
  refuseChange,
} from "./find-database.js";

export type TargetOptions = DatabaseOptions & TableOptions;

const TABLE_OPTIONS = ["schema", "prefix"] as const;

export class Target {
  readonly options: TargetOptions;
  readonly environment: Environment;
  /** What the flags, the variables or package.json say, without the defaults. */
  readonly tableOptions: TableOptions;
  #tables: TableNames;
  #database: Database | undefined;

  /** @throws {UsageError} If a needed `--env` file cannot be read, or the tables are unclear. */
  constructor(options: TargetOptions) {
    this.options = options;
    // A script may pass both flags, and run where the file does not exist.
    const needsFiles = options.url === undefined || options.importsApp;
    const env = needsFiles ? options.env : options.env?.filter(isReadableFile);
    this.environment = readEnvironment({ ...options, env });
    checkOrderIsClear(options, this.environment, (name) =>
      TABLE_OPTIONS.some((each) => options[each] === undefined && name === TABLE_VARIABLES[each]),
    );
    const [schema, prefix] = TABLE_OPTIONS.map((option) => this.#findChoice(option));
    if (schema?.value === "")
      throw new UsageError(`${describeSource(schema)} is empty. Name a schema, such as public.`);
    const settings = readSettings();
    this.tableOptions = {
      schema: schema?.value ?? settings.schema,
      prefix: prefix?.value ?? settings.prefix,
    };
    this.#tables = tableNames(this.tableOptions);
  }

  get tables(): TableNames {
    return this.#tables;
  }

  /** @throws {UsageError} If no database is specified, or env files disagree about it. */
  findDatabase(): Database {
    this.#database ??= findDatabase(this.options, this.environment);
    return this.#database;
  }

  /** Sets the variables that the app's modules expect, so that they lead to this target too. */
  exportVariables(database?: Database): void {
    const overrides = database === undefined ? {} : { [database.urlVariable]: database.url };
    for (const option of TABLE_OPTIONS) {
      const choice = this.#findChoice(option);
      if (choice !== undefined) overrides[TABLE_VARIABLES[option]] = choice.value;
    }
    const { urlVariable } = database ?? this.options;
    applyEnvironment({ ...this.options, urlVariable }, this.environment, overrides);
  }

  /** @throws {UsageError} If the tables of the app's queue contradict a flag or a variable. */
  useAppTables(tables: TableNames): void {
    for (const option of TABLE_OPTIONS) {
      const choice = this.#findChoice(option);
      if (choice !== undefined && choice.value !== tables[option])
        throw new UsageError(
          `${describeSource(choice)} is "${choice.value}", but your queue has the ${option} "${tables[option]}". Nothing was changed.\nIn createQueue(), take tables.${option} from process.env.${TABLE_VARIABLES[option]}.`,
        );
    }
    this.#tables = tables;
  }

  /** @throws {UsageError} If a change may be meant for another of the database's sets of tables. */
  assertUnambiguous(sets: readonly TableOptions[]): void {
    const { env, schema, prefix } = this.options;
    const skipped = env?.find((file) => !this.environment.files.includes(file));
    if (skipped !== undefined && sets.length > 1 && (schema ?? prefix) === undefined)
      refuseChange(
        this.options,
        `Cannot read the env file ${skipped}, and the database has several sets of queue tables.`,
        "Correct the file's path, or pass --schema or --prefix.",
      );
  }

  /** The flags that give another command this target. A URL may hold a password, so it is elided. */
  toFlags(): readonly string[] {
    const { url, urlVariable = "", hasVariableFlag, env = [] } = this.options;
    const defaults = tableNames(this.tableOptions);
    return [
      ...(url === undefined ? [] : ["--url …"]),
      ...(hasVariableFlag ? [`--url-variable ${shellQuote(urlVariable)}`] : []),
      ...env.map((file) => `--env ${shellQuote(file)}`),
      ...TABLE_OPTIONS.filter(
        (option) => this.#findChoice(option) || this.tables[option] !== defaults[option],
      ).map((option) => `--${option} ${shellQuote(this.tables[option])}`),
    ];
  }

  #findChoice(option: keyof TableOptions): Variable | undefined {
    const value = this.options[option];
    if (value !== undefined) return { name: `--${option}`, value };
    return this.environment.variables.find(({ name }) => name === TABLE_VARIABLES[option]);
  }
}
