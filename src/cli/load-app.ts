/** Imports the app's modules, for the commands that need its job definitions. */
import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { isQueue } from "../admin/check-jobs.js";
import type { CheckJobsOptions } from "../admin/index.js";
import { UsageError } from "./command.js";

type ModuleExports = Readonly<Record<string, unknown>>;

/**
 * Imports files of the app, and finds its queue and its `handlers` among their exports.
 *
 * @throws {UsageError} When a file cannot be imported, or there is not exactly one queue.
 */
export async function loadApp(
  files: readonly string[],
): Promise<Pick<CheckJobsOptions, "queue" | "handlers">> {
  const modules: ModuleExports[] = [];
  for (const file of files) modules.push(await importModule(file));
  const queues = new Set(modules.flatMap((exports) => Object.values(exports).filter(isQueue)));
  const [queue] = queues;
  if (queue === undefined || queues.size > 1)
    throw new UsageError(
      `Found ${queues.size} queues in ${files.join(", ")}. Specify a file that exports exactly one: export const queue = createQueue({ jobs })`,
    );
  const unusedAt = modules.findIndex(
    (exports) => !hasHandlers(exports) && !Object.values(exports).includes(queue),
  );
  if (unusedAt !== -1)
    throw new UsageError(`${files[unusedAt]} exports neither the queue nor a "handlers" object.`);
  const handlers = modules.filter(hasHandlers).map((exports) => exports["handlers"]);
  if (handlers.length === 0) return { queue };
  return { queue, handlers: Object.assign(Object.create(null), ...handlers) };
}

const hasHandlers = ({ handlers }: ModuleExports): boolean => typeof handlers === "object";

async function importModule(file: string): Promise<ModuleExports> {
  const path = resolve(file);
  if (!existsSync(path)) throw new UsageError(`File not found: ${path}.`);
  try {
    if (/\.[cm]?tsx?$/.test(path)) await loadTsx(path);
    const exports: ModuleExports = await import(pathToFileURL(path).href);
    // A CommonJS module's exports appear under `default`.
    return { ...Object(exports["default"]), ...exports };
  } catch (error) {
    throw new UsageError(
      `${file} could not be imported: ${String(error)}\nSpecify a file that Node can run, such as your build output. For TypeScript: npm install --save-dev tsx. To load environment variables: --env .env`,
    );
  }
}

/** Registers tsx, if the app has it, so that `import` supports TypeScript and path aliases. */
async function loadTsx(resolveFrom: string): Promise<void> {
  // Bun and Deno support TypeScript natively.
  if ("bun" in process.versions || "deno" in process.versions) return;
  let loader: string;
  try {
    loader = createRequire(resolveFrom).resolve("tsx");
  } catch {
    // tsx is not installed, which is fine on Node versions that run TypeScript natively. On older
    // versions, importing the app's module fails later with its own error.
    return;
  }
  await import(pathToFileURL(loader).href);
}
