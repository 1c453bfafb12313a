/** Types for defining CLI commands, and parsers for numeric and time arguments. */

import type { Duration } from "../base/duration.js";
import { parseTypedDuration } from "../operator/input/typed-numbers.js";
import type { Connection, Session } from "../operator/session.js";
import type { Target } from "./database/target.js";
import type { Terminal } from "./terminal/output.js";
import { UsageError } from "./usage-error.js";

export { UsageError };

/** An option's definition, used by both `parseArgs` and the help text. */
export interface CommandOption {
  readonly type: "string" | "boolean";
  /** The placeholder for the option's value in the help: "name" is shown as `<name>`. */
  readonly value?: string;
  /** Whether the option can be repeated. */
  readonly multiple?: true;
  readonly about: string;
}

/** Defines an option that takes a value. `value` is its placeholder in the help. */
export const stringOption = (value: string, about: string): CommandOption & { type: "string" } => ({
  type: "string",
  value,
  about,
});

export type CommandOptions = Readonly<Record<string, CommandOption>>;

/** Belongs to each command that loads the app. */
export const BUNDLE_OPTION = {
  "no-bundle": { type: "boolean", about: "Let your app's tsx, or the runtime, load your files" },
} as const satisfies CommandOptions;

export type OptionValues<O extends CommandOptions> = {
  readonly [K in keyof O]?: O[K]["type"] extends "boolean"
    ? boolean
    : O[K] extends { readonly multiple: true }
      ? readonly string[]
      : string;
};

export interface CommandContext<O extends CommandOptions = CommandOptions> {
  /** The positional arguments after the command name. */
  readonly args: readonly string[];
  readonly options: OptionValues<O>;
  readonly target: Target;
  /** Adds the flags of `target` to the commands that a text suggests. */
  readonly addTarget: (advice: string) => string;
  /**
   * Connects to the database. The connection is closed when the command finishes. A command that
   * imports the app does that first, because its queue may name the tables.
   *
   * @throws {QueueError} `TABLES_HIDDEN` if row-level security hides all jobs from the role, which
   * would make the queue look empty.
   */
  readonly open: (options?: { readonly allowHiddenRows: boolean }) => Promise<QueueConnection>;
}

/** The CLI's connection to the queue tables. The app's code is not available. */
export interface QueueConnection extends Session, Connection {
  /** The host and port in the URL. Empty if the URL has no single host. */
  readonly host: string;
}

export interface CommandResult {
  /** The value printed with `--json`. */
  readonly data: unknown;
  /** Renders the human-readable output. */
  readonly text: (output: Terminal) => string;
  /** True if an operation failed or a problem was found. Sets the exit code to 1. */
  readonly isFailure?: boolean;
  /** True if the command started a server, which needs the connection until the process exits. */
  readonly keepsRunning?: boolean;
}

/** A CLI command. It returns its output instead of printing it. */
export interface Command {
  /** The argument synopsis in the help, such as "<id> …". */
  readonly usage: string;
  readonly about: string;
  readonly options: CommandOptions;
  /** Example invocations, without the leading "drizzle-queue". */
  readonly examples: readonly string[];
  readonly run: (request: CommandContext) => Promise<CommandResult>;
}

/** Defines a command, inferring the types of the option values that `run` receives. */
export const defineCommand = <const O extends CommandOptions>(
  command: Omit<Command, "run" | "options"> & {
    readonly options: O;
    readonly run: (request: CommandContext<O>) => Promise<CommandResult>;
  },
): Command => command as unknown as Command;

/**
 * Parses a non-negative integer argument. Whitespace is allowed because `xargs` passes on the
 * carriage returns of Windows files.
 *
 * @throws {UsageError} If it is not an integer, or so large that it might round to another job's
 * id.
 */
export function parseInteger(label: string, text: string): number {
  if (!/^\s*\d+\s*$/.test(text))
    throw new UsageError(`${label} must be a whole number, got "${text}".`);
  const number = Number(text);
  if (Number.isSafeInteger(number)) return number;
  throw new UsageError(`${label} must be at most ${Number.MAX_SAFE_INTEGER}, got "${text}".`);
}

export const parseIntegerOption = (option: string, text: string | undefined): number | undefined =>
  text === undefined ? undefined : parseInteger(option, text);

/** @throws {QueueError} `INVALID_OPTION` unless the text is a length of time with its unit. */
export const parseDuration = (option: string, text: string): Duration => ({
  milliseconds: parseTypedDuration(option, text, { minMs: 0 }),
});
