/** Adds a command's target to the commands that it suggests, so that they are safe to copy. */
import { COMMANDS } from "../command-list.js";

/** `init` has no target yet, and "drizzle-queue worker" or "check" is the name of a connection. */
const SUGGESTED = COMMANDS.map(({ name }) => name).filter(
  (name) => !["init", "worker", "check"].includes(name),
);
/** A line may wrap inside a command. The lines that show a job's data are not advice. */
const SUGGESTION_PATTERN = new RegExp(
  String.raw`drizzle-queue(?<!^ {2}(?:payload|context|result) {2}.*)\s+(?:${SUGGESTED.join("|")})(?![\w-]| --help)`,
  "gm",
);

export const addFlagsToAdvice = (text: string, flags: readonly string[]): string =>
  text.replaceAll(SUGGESTION_PATTERN, (command) => [command, ...flags].join(" "));
