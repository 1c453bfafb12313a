/**
 * Finds and runs a command, or prints the help. Commands and drivers are loaded only when they are
 * needed.
 */
import { readFileSync } from "node:fs";
import process from "node:process";
import { parseArgs } from "node:util";
import { toSanitizedJson } from "../admin-shared/format.js";
import { tableNames } from "../db/table-names.js";
import {
  type Command,
  type CommandContext,
  type CommandOptions,
  type CommandResult,
  type QueueConnection,
  stringOption,
  UsageError,
} from "./command.js";
import { unloadBunEnvFiles } from "./env-files.js";
import { type EnvironmentOptions, loadAppEnvironment, resolveDatabaseUrl } from "./environment.js";
import { detectTerminal, isolateRtlText } from "./output.js";
import { readSettings } from "./settings.js";

/** 0: success. 1: the command found a problem. 2: the command did not run. */
type ExitCode = 0 | 1 | 2;

/**
 * Runs the command in `argv` and prints its result.
 *
 * @throws {UsageError} If the arguments are invalid. Database errors propagate.
 */
export async function runCommandLine(argv: readonly string[]): Promise<ExitCode> {
  const [name, ...rest] = argv;
  if (name === undefined) return print(formatMainHelp(), 2);
  if (["help", "--help", "-h"].includes(name)) return print(await formatHelp(rest[0]), 0);
  if (name === "--version") return print(version(), 0);
  const entry = findCommand(name);
  const command = await entry.load();
  const args = rest.map((arg) => RENAMED_FLAGS.get(`${name} ${arg}`) ?? arg);
  const { values, positionals, tokens } = parseCommandArgs(name, command, args);
  if (values["help"] === true) return print(formatCommandHelp(name, command), 0);
  assertOneTarget(tokens, values);
  if (command.usage === "" && positionals.length > 0)
    throw new UsageError(
      `${name} takes no arguments, got "${positionals[0]}". See drizzle-queue ${name} --help`,
    );
  unloadBunEnvFiles();
  const environment = toEnvironmentOptions(entry, values, positionals);
  const result = await executeCommand(command, values, positionals, environment);
  const output = values["json"] === true ? toSanitizedJson(result.data) : renderText(name, result);
  return print(output, result.isFailure === true ? 1 : 0);
}

function renderText(name: string, { text }: CommandResult): string {
  const rendered = text(detectTerminal(process.stdout));
  // In SQL, the isolating characters would become part of a name.
  return name === "sql" ? rendered : isolateRtlText(rendered);
}

const toEnvironmentOptions = (
  { name, isReadOnly }: ReturnType<typeof findCommand>,
  values: ParsedOptions,
  positionals: readonly string[],
): EnvironmentOptions => ({
  url: values["url"] as string | undefined,
  env: values["env"] as string[] | undefined,
  isReadOnly: isReadOnly === true || values["read-only"] === true,
  importsApp:
    name === "check" ||
    (name === "studio" && positionals.length > 0) ||
    (name === "requeue" && values["payload"] !== undefined),
});

async function formatHelp(name = "help"): Promise<string> {
  if (name === "help" || name.startsWith("-")) return formatMainHelp();
  return formatCommandHelp(name, await findCommand(name).load());
}

function version(): string {
  const packageJson = readFileSync(new URL("../../package.json", import.meta.url), "utf8");
  return (JSON.parse(packageJson) as { readonly version: string }).version;
}

type ParsedOptions = Readonly<Record<string, string | string[] | boolean | undefined>>;

function parseCommandArgs(name: string, command: Command, args: string[]) {
  const options = { ...command.options, ...COMMON_OPTIONS, help: { type: "boolean", short: "h" } };
  try {
    const config = { args, options: options as never, allowPositionals: true };
    const parsed = parseArgs({ ...config, tokens: true });
    return { ...parsed, values: parsed.values as ParsedOptions };
  } catch (error) {
    const message = error instanceof Error ? error.message : String(error);
    // Keep only the first sentence of Node's message. The rest explains positional arguments that
    // start with a dash, which no command takes.
    throw new UsageError(
      `${message.split(". ")[0]}.\nFor usage, run: drizzle-queue ${name} --help`,
    );
  }
}

/** Options that select what a command acts on. For any other option, the last value wins. */
const TARGET_OPTION_PATTERN =
  /^(url|schema|prefix|queue|name|status|error|id|grants|to|(ordering-|limit-)?key)$/;

/** @throws {UsageError} If a target would be ignored. A URL may hold a password, so none is shown. */
function assertOneTarget(
  tokens: ReturnType<typeof parseCommandArgs>["tokens"],
  values: ParsedOptions,
): void {
  for (const token of tokens) {
    if (token.kind !== "option" || !TARGET_OPTION_PATTERN.test(token.name)) continue;
    if (token.value !== undefined && token.value !== values[token.name])
      throw new UsageError(
        `--${token.name} was given different values. Run the command once for each.`,
      );
  }
}

/** Runs a command, and closes its connections, even after an error. */
async function executeCommand(
  command: Command,
  values: ParsedOptions,
  args: string[],
  environment: EnvironmentOptions,
): Promise<CommandResult> {
  const { schema, prefix } = { ...readSettings(), ...values } as Record<string, string | undefined>;
  const tables = tableNames({ schema, prefix });
  let url: string | undefined;
  const databaseUrl = (): string => (url ??= resolveDatabaseUrl(environment));
  const opened: QueueConnection[] = [];
  const open = async ({ allowHiddenRows = false } = {}): Promise<QueueConnection> => {
    const { connectToQueue } = await import("./connect.js");
    const queue = await connectToQueue(databaseUrl(), tables);
    opened.push(queue);
    if (!allowHiddenRows) await queue.assertJobsVisible();
    return queue;
  };
  let result: CommandResult | undefined;
  try {
    result = await command.run({
      args,
      options: values as CommandContext["options"],
      tables,
      envFiles: environment.env,
      databaseUrl,
      loadAppEnvironment: () => loadAppEnvironment(environment),
      open,
    });
    return result;
  } finally {
    if (result?.keepsRunning !== true) await Promise.all(opened.map((queue) => queue.close()));
  }
}

function print(text: string, exitCode: ExitCode): ExitCode {
  process.stdout.write(`${text}\n`);
  return exitCode;
}

/** Options that every command takes. */
export const COMMON_OPTIONS = {
  url: stringOption("url", "Connection URL, postgres://… (default: DATABASE_URL, then env files)"),
  // Not named --env-file, because Node 20 intercepts that option anywhere on the command line.
  env: {
    ...stringOption("file", "Read variables from this file. If repeated, later files win"),
    multiple: true,
  },
  schema: stringOption("name", "PostgreSQL schema of the queue tables (default: public)"),
  prefix: stringOption("text", "Table name prefix (default: queue_)"),
  json: { type: "boolean", about: "Print the output as JSON" },
  help: { type: "boolean", about: "Show this help" },
} as const satisfies CommandOptions;

const EXIT_CODES_HELP = `Exit codes:
  0  Success
  1  A problem was found: a job could not be changed, or doctor reported an error or warning
  2  The command did not run: invalid usage, or the database is unreachable`;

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

/** A command's entry in the top-level help, with a lazy loader for its module. */
interface CommandEntry {
  readonly name: string;
  readonly summary: string;
  /** True if the command changes nothing in the database. */
  readonly isReadOnly?: true;
  readonly load: () => Promise<Command>;
}

/** All CLI commands. Their names follow the methods of `QueueAdmin`. */
export const COMMANDS: readonly CommandEntry[] = [
  {
    name: "init",
    summary: "Add the queue to a Drizzle app",
    isReadOnly: true,
    load: async () => (await import("./commands/init.js")).init,
  },
  {
    name: "dev",
    summary: "Run the worker and the studio, and reload them on save",
    load: async () => (await import("./commands/dev.js")).dev,
  },
  {
    name: "worker",
    summary: "Run the worker in production",
    load: async () => (await import("./commands/worker.js")).worker,
  },
  {
    name: "status",
    summary: "Show job counts, recent activity and workers",
    isReadOnly: true,
    load: async () => (await import("./commands/status.js")).status,
  },
  {
    name: "studio",
    summary: "Serve the dashboard on this machine",
    load: async () => (await import("./commands/studio.js")).studio,
  },
  {
    name: "doctor",
    summary: "Diagnose common problems and suggest fixes",
    isReadOnly: true,
    load: async () => (await import("./commands/doctor.js")).doctor,
  },
  {
    name: "check",
    summary: "Check before a deploy that new code can run the existing jobs",
    isReadOnly: true,
    load: async () => (await import("./commands/check.js")).check,
  },
  {
    name: "jobs",
    summary: "List jobs by state, name, queue or tag",
    isReadOnly: true,
    load: async () => (await import("./commands/jobs.js")).jobs,
  },
  {
    name: "failures",
    summary: "Group failed jobs by error",
    isReadOnly: true,
    load: async () => (await import("./commands/jobs.js")).failures,
  },
  {
    name: "job",
    summary: "Show a job and explain its current state",
    isReadOnly: true,
    load: async () => (await import("./commands/job.js")).job,
  },
  {
    name: "journal",
    summary: "List finished jobs, including those moved to the journal",
    isReadOnly: true,
    load: async () => (await import("./commands/jobs.js")).journal,
  },
  {
    name: "cancel",
    summary: "Cancel queued or running jobs",
    load: async () => (await import("./commands/change-jobs.js")).cancel,
  },
  {
    name: "requeue",
    summary: "Run failed or cancelled jobs again",
    load: async () => (await import("./commands/change-jobs.js")).requeue,
  },
  {
    name: "skip",
    summary: "Unblock ordering keys that are blocked by failed jobs",
    load: async () => (await import("./commands/change-jobs.js")).skip,
  },
  {
    name: "reschedule",
    summary: "Change the due time of jobs that have not started",
    load: async () => (await import("./commands/change-jobs.js")).reschedule,
  },
  {
    name: "run-now",
    summary: "Run delayed jobs now, or resume jobs whose wait was removed from the code",
    load: async () => (await import("./commands/change-jobs.js")).runNow,
  },
  {
    name: "pause-queue",
    summary: "Stop workers from claiming jobs from a queue",
    load: async () => (await import("./commands/pause.js")).pauseQueue,
  },
  {
    name: "resume-queue",
    summary: "Resume a paused queue",
    load: async () => (await import("./commands/pause.js")).resumeQueue,
  },
  {
    name: "limits",
    summary: "List limit overrides and active throttles",
    isReadOnly: true,
    load: async () => (await import("./commands/limits.js")).limits,
  },
  {
    name: "set-limit",
    summary: "Override the limit of a queue or limit key",
    load: async () => (await import("./commands/limits.js")).setLimit,
  },
  {
    name: "reset-limit",
    summary: "Remove a limit override",
    load: async () => (await import("./commands/limits.js")).resetLimit,
  },
  {
    name: "clear-throttle",
    summary: "Clear the throttle on a queue or limit key",
    load: async () => (await import("./commands/limits.js")).clearThrottle,
  },
  {
    name: "schedules",
    summary: "List schedules with their last and next due times",
    isReadOnly: true,
    load: async () => (await import("./commands/schedules.js")).schedules,
  },
  {
    name: "user-schedules",
    summary: "List user schedules",
    isReadOnly: true,
    load: async () => (await import("./commands/schedules.js")).userSchedules,
  },
  {
    name: "pause-schedule",
    summary: "Stop a schedule from enqueuing jobs",
    load: async () => (await import("./commands/pause.js")).pauseSchedule,
  },
  {
    name: "resume-schedule",
    summary: "Resume a paused schedule",
    load: async () => (await import("./commands/pause.js")).resumeSchedule,
  },
  {
    name: "delete",
    summary: "Delete finished jobs with their steps, output and results",
    load: async () => (await import("./commands/change-jobs.js")).deleteCommand,
  },
  {
    name: "erase-tenant",
    summary: "Delete a tenant's data from all queue tables",
    load: async () => (await import("./commands/erase-tenant.js")).eraseTenant,
  },
  {
    name: "sql",
    summary: "Print SQL for grants, storage settings, the enqueue functions or Citus",
    isReadOnly: true,
    load: async () => (await import("./commands/sql.js")).sql,
  },
];

/** Deprecated names, which still work but appear in no help text (docs/deprecated.md). */
export const RENAMED_COMMANDS: ReadonlyMap<string, string> = new Map([
  ["end-hold", "clear-throttle"],
]);
export const RENAMED_FLAGS: ReadonlyMap<string, string> = new Map([
  ["requeue --anew", "--from-start"],
]);

/** @throws {UsageError} When there is no such command. The message suggests similar names. */
function findCommand(name: string): CommandEntry {
  if (name.startsWith("-"))
    throw new UsageError(`Put the command before its options: drizzle-queue status ${name} …`);
  const found = COMMANDS.find((command) => command.name === (RENAMED_COMMANDS.get(name) ?? name));
  if (found !== undefined) return found;
  const names = COMMANDS.map((command) => command.name);
  const similar = names.filter((other) => other.includes(name) || name.includes(other));
  const suggestion =
    similar.length === 0 ? "See drizzle-queue --help" : `Did you mean ${similar.join(" or ")}?`;
  throw new UsageError(`Unknown command "${name}". ${suggestion}`);
}
