import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import process from "node:process";
import { text } from "node:stream/consumers";
import { fileURLToPath } from "node:url";
import { getBuiltPackage } from "../support/built-package.js";

const projectFolder = fileURLToPath(new URL("../..", import.meta.url));

/** The exit code, stdout and stderr of a CLI process. */
export interface CommandResult {
  readonly code: number | null;
  readonly output: string;
  readonly errors: string;
}

export interface CommandOptions {
  /** The value of DATABASE_URL. If omitted, the variable is unset. */
  readonly databaseUrl?: string;
  /** Packages to treat as not installed. */
  readonly without?: readonly string[];
  /** If set, the standard streams simulate a TTY and this string is written to stdin. */
  readonly typed?: string | undefined;
}

const FAKE_TTY_MODULE =
  "data:text/javascript,process.stdin.isTTY=process.stdout.isTTY=process.stderr.isTTY=true;process.stdout.hasColors=()=>false";

/** Runs the CLI in a child process. */
export async function runCommand(
  args: readonly string[],
  { databaseUrl, without = [], typed }: CommandOptions,
): Promise<CommandResult> {
  const hidePackagesArgs =
    without.length === 0 ? [] : ["--import", "./test/cli/without-packages.js"];
  const ttyArgs = typed === undefined ? [] : ["--import", FAKE_TTY_MODULE];
  const child = spawn(
    process.execPath,
    [...hidePackagesArgs, ...ttyArgs, await getCliPath(), ...args],
    {
      cwd: projectFolder,
      env: {
        ...process.env,
        // An empty value keeps the CLI from using the database in a contributor's ./.env.
        DATABASE_URL: databaseUrl ?? "",
        WITHOUT_PACKAGES: without.join(","),
      },
    },
  );
  child.stdin.end(typed);
  const [output, errors, [code]] = await Promise.all([
    text(child.stdout),
    text(child.stderr),
    once(child, "close"),
  ]);
  return { code: code as number | null, output, errors: withoutDatabaseLine(errors) };
}

/** Removes the line with which every command names its database. */
export const withoutDatabaseLine = (output: string): string =>
  output.replace(/^Using .*, from .*\n/m, "");

/** Returns the path of the CLI's release build. */
export const getCliPath = async (): Promise<string> =>
  join(await getBuiltPackage(), "dist/cli/main.js");
