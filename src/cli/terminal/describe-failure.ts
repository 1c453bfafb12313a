/** Explains why a command failed, even if the library cannot be imported. */
import { fileURLToPath } from "node:url";
import { UsageError } from "../command.js";
import { getBuiltApp, LOAD_ADVICE } from "../loader/built-app.js";
import { checkVersions, describeVersions } from "../project/versions.js";
import { toPrintable } from "./output.js";

/** Versions are checked only after a failure, so a command that works is never refused. */
export async function describeFailure(error: unknown): Promise<string> {
  const isUsage = error instanceof UsageError;
  if (isUsage && !error.message.includes("could not be imported"))
    return toPrintable(error.message, false);
  const { code, syscall } = Object(error);
  const isFileError = /MODULE_NOT_FOUND/.test(code) || syscall === "open" || syscall === "chdir";
  if (isFileError && getBuiltApp())
    return toPrintable(
      `The built worker could not be loaded: ${String(error)}\n${LOAD_ADVICE}`,
      false,
    );
  const ownFolder = fileURLToPath(new URL(".", import.meta.url));
  const problems = checkVersions(["drizzle-orm", "zod"], ownFolder);
  if (problems.some(({ isFatal }) => isFatal)) return describeVersions(problems);
  const text = await import("./error-text.js").then(
    ({ formatCliError }) => formatCliError(error),
    (cause: unknown) => `drizzle-queue could not be loaded: ${String(cause)}`,
  );
  return `${text}\n${describeVersions(problems)}`.trimEnd();
}
