/** Formats the help of the command line and of each command. */
import type { Command, CommandOptions } from "./command.js";
import { COMMANDS, COMMON_OPTIONS, findCommand } from "./command-list.js";

/** The help of the named command, or else the top-level help. */
export async function formatHelp(name = "help"): Promise<string> {
  if (name === "help" || name.startsWith("-")) return formatMainHelp();
  return formatCommandHelp(name, await findCommand(name).load());
}

const EXIT_CODES_HELP = `Exit codes:
  0  Success
  1  A problem was found: a job could not be changed, or doctor reported an error or warning
  2  The command could not run or finish: invalid usage, or a database error`;

/** The top-level help, which lists all commands. */
export const formatMainHelp = (): string => `drizzle-queue <command> [options]

Set up, run, inspect and manage a job queue.

${formatTwoColumns(COMMANDS.map(({ name, summary }) => [name, summary]))}

Global options:
${formatOptionsHelp(COMMON_OPTIONS)}

${EXIT_CODES_HELP}

For help on a command, run: drizzle-queue <command> --help`;

export function formatCommandHelp(name: string, command: Command): string {
  const { usage, about, options, examples } = command;
  const optionsSection =
    Object.keys(options).length === 0 ? "" : `\nOptions:\n${formatOptionsHelp(options)}\n`;
  return `drizzle-queue ${[name, usage, "[options]"].filter((part) => part !== "").join(" ")}

${about}
${optionsSection}
Global options:
${formatOptionsHelp(COMMON_OPTIONS)}

Examples:
${examples.map((example) => `  drizzle-queue ${example}`).join("\n")}`;
}

const formatOptionsHelp = (options: CommandOptions): string =>
  formatTwoColumns(
    Object.entries(options).map(([name, { value, about }]) => [
      value === undefined ? `--${name}` : `--${name} <${value}>`,
      about,
    ]),
  );

function formatTwoColumns(pairs: readonly (readonly [string, string])[]): string {
  const width = Math.max(...pairs.map(([left]) => left.length));
  return pairs.map(([left, right]) => `  ${left.padEnd(width)}  ${right}`).join("\n");
}
