import process from "node:process";
import { vi } from "vitest";
import { runCommandLine } from "../../src/cli/run-command-line.js";
import { formatCliError } from "../../src/cli/terminal/error-text.js";
import { type CommandResult, withoutDatabaseLine } from "./command-line.js";

/**
 * Runs a command in the test's process, which is much faster than `runCommand`. Calls must not
 * overlap, since each one captures the standard streams. Use `runCommand` to test prompts, the
 * environment, or a command that loads an app.
 */
export async function runInProcess(args: readonly string[], url?: string): Promise<CommandResult> {
  const result = await captureCommand(url === undefined ? args : [...args, "--url", url]);
  return { ...result, errors: withoutDatabaseLine(result.errors) };
}

/** Like `runInProcess`, but keeps the line that names the database. */
export async function captureCommand(argv: readonly string[]): Promise<CommandResult> {
  const [output, errors] = [capture(process.stdout), capture(process.stderr)];
  const code = await runCommandLine(argv).catch((error: unknown) => {
    process.stderr.write(`${formatCliError(error)}\n`);
    return 2;
  });
  return { code, output: output.end(), errors: errors.end() };
}

function capture(stream: NodeJS.WriteStream): { end(): string } {
  const write = vi.spyOn(stream, "write").mockReturnValue(true);
  return {
    end() {
      const text = write.mock.calls.map(([chunk]) => String(chunk)).join("");
      write.mockRestore();
      return text;
    },
  };
}
