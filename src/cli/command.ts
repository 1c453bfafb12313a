import type { TableNames } from "../db/table-names.js";
import type { OpenQueue } from "./connect.js";
import type { Output } from "./output.js";

/** An option, for `parseArgs` and for the help. */
export interface CommandOption {
  readonly type: "string" | "boolean";
  /** The name of its value in the help: "name" is shown as `<name>`. */
  readonly value?: string;
  readonly about: string;
}

export type CommandOptions = Readonly<Record<string, CommandOption>>;

/** The values of the options. */
export type OptionValues<O extends CommandOptions> = {
  readonly [K in keyof O]?: O[K]["type"] extends "boolean" ? boolean : string;
};

/** What a command gets. */
export interface Request<O extends CommandOptions = CommandOptions> {
  /** The arguments after its name that are not options. */
  readonly args: readonly string[];
  readonly options: OptionValues<O>;
  readonly tables: TableNames;
  /**
   * Connects to the queue. The connection is closed after the command.
   *
   * @throws {QueueError} `TABLES_HIDDEN` if the role sees no job, since the queue would seem empty.
   */
  readonly open: (options?: { readonly evenIfHidden: boolean }) => Promise<OpenQueue>;
}

/** The answer of a command. */
export interface Answer {
  /** For `--json`. */
  readonly data: unknown;
  /** For people. */
  readonly text: (output: Output) => string;
  /** Whether something was not done, or is not in order. Then the exit code is 1. */
  readonly isWrong?: boolean;
}

/** A command. It prints nothing by itself. */
export interface Command {
  /** Its arguments in the help, such as "<id> …". */
  readonly takes: string;
  readonly about: string;
  readonly options: CommandOptions;
  /** Examples, without the program's name. */
  readonly examples: readonly string[];
  readonly run: (request: Request) => Promise<Answer>;
}

/** Defines a command. Its `run` gets the options with their types. */
export const defineCommand = <const O extends CommandOptions>(
  command: Omit<Command, "run" | "options"> & {
    readonly options: O;
    readonly run: (request: Request<O>) => Promise<Answer>;
  },
): Command => command as unknown as Command;
