#!/usr/bin/env node
/** The entry point of the `drizzle-queue` executable. */
import process from "node:process";
import { runCommandLine } from "./run-command-line.js";

// Ignore EPIPE, since the pipe may be closed early: `drizzle-queue jobs | head`.
process.stdout.on("error", (error: NodeJS.ErrnoException) => {
  if (error.code === "EPIPE") return;
  process.stderr.write(`Could not write the output: ${error.message}\n`);
  process.exit(2);
});

try {
  process.exitCode = await runCommandLine(process.argv.slice(2));
} catch (error) {
  const { formatCliError } = await import("./error-text.js");
  process.stderr.write(`${formatCliError(error)}\n`);
  process.exitCode = 2;
}

// The app modules that a command imports may leave timers or connections open, so exit explicitly
// once the output is flushed.
if (process.argv[2] === "check" || (process.argv[2] === "studio" && process.exitCode !== 0))
  process.stdout.write("", () =>
    process.stderr.write("", () => setImmediate(() => process.exit())),
  );
