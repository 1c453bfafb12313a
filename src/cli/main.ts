#!/usr/bin/env node
/** The entry point of the `drizzle-queue` executable. */
import process from "node:process";
import { runCommandLine } from "./run-command-line.js";

/** How long a stopped worker waits for a pipe that nobody may be reading. */
const FLUSH_LOG_MS = 5_000;

const [, , command = "", ...args] = process.argv;
/** A worker outlives its log, whereas any other command has failed if its output is lost. */
const runsJobs: boolean =
  ["worker", "dev"].includes(command) && !args.includes("--help") && !args.includes("-h");
let hasLostOutput = false;
/** `--json` replaces the method. */
const writeOutput: typeof process.stdout.write = process.stdout.write.bind(process.stdout);

// Ignore EPIPE, since the pipe may be closed early: `drizzle-queue jobs | head`.
process.stdout.on("error", (error: NodeJS.ErrnoException) => {
  if (error.code === "EPIPE" || hasLostOutput) return;
  hasLostOutput = true;
  process.stderr.write(`Could not write the output: ${error.message}\n`);
  if (!runsJobs) process.exit(2);
});
if (runsJobs) process.stderr.on("error", (): void => {});

try {
  process.exitCode = await runCommandLine(process.argv.slice(2));
} catch (error) {
  const { describeFailure } = await import("./terminal/describe-failure.js");
  process.stderr.write(`${await describeFailure(error)}\n`);
  process.exitCode = 2;
}

// The app's modules may leave timers or connections open, so exit explicitly once the output is
// flushed. After a worker has stopped, the app gets a moment for its own cleanup.
const APP_COMMANDS: readonly string[] = [
  "init",
  "check",
  "studio",
  "dev",
  "worker",
  "requeue",
  "update",
  "run-schedule",
];
const isServing = ["studio", "dev"].includes(command) && process.exitCode === 0;
if (runsJobs && !isServing) setTimeout(() => process.exit(), FLUSH_LOG_MS).unref();
if (APP_COMMANDS.includes(command) && !isServing)
  writeOutput("", () =>
    process.stderr.write("", () =>
      setTimeout(() => process.exit(), command === "worker" ? 1_000 : 0).unref(),
    ),
  );
