/** Asks the operator for confirmation. */
import process from "node:process";
import { createInterface } from "node:readline";
import { UsageError } from "../command.js";

/** False if any stream is redirected, so that a script never waits for a prompt. */
export const isInteractive = (): boolean =>
  [process.stdin, process.stdout, process.stderr].every(({ isTTY }) => isTTY);

/** Prompts on stderr. Anything but "y" or "yes" declines, including the end of input. */
export async function confirm(question: string): Promise<boolean> {
  process.stderr.write(`${question} [y/N] `);
  const lines = createInterface({ input: process.stdin });
  const reply = await new Promise<string | undefined>((resolve) => {
    lines.once("line", resolve).once("close", resolve);
  });
  lines.close();
  // A terminal echoes no newline for Ctrl-D.
  if (reply === undefined) process.stderr.write("\n");
  return /^y(es)?$/i.test(reply?.trim() ?? "");
}

/** @throws {UsageError} If the operator declines, or there is no terminal to ask on. */
export async function confirmDeletion(subject: string): Promise<void> {
  if (!isInteractive()) throw new UsageError(`Pass --yes to permanently delete ${subject}.`);
  if (!(await confirm(`Permanently delete ${subject}?`)))
    throw new UsageError("Nothing was deleted.");
}
