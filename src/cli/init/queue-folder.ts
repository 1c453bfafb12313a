/** Plans the files of the queue's folder, on the app's db or a new one. */
import { existsSync } from "node:fs";
import { posix } from "node:path";
import {
  type FileChange,
  readCode,
  SOURCE_EXTENSION,
  type Sources,
  toAppPath,
} from "./app-files.js";
import { detectStyle } from "./code-style.js";
import { findExistingVariable } from "./connection.js";
import { planDbFile } from "./db-file.js";
import type { DbChoice } from "./db-module.js";
import { variablesIn } from "./expressions.js";
import { type KitConfig, toList } from "./kit-config.js";
import type { Project } from "./next-step.js";
import { listSchemaFiles } from "./schema-file.js";
import type { ResolvedTableOptions } from "./table-options.js";
import { chooseQueueFolder, planQueueFiles } from "./templates.js";

export interface QueueFlags {
  readonly dir?: string;
  readonly "url-variable"?: string | undefined;
}

export interface QueuePlan {
  readonly changes: readonly FileChange[];
  readonly notes: readonly string[];
  /** What the user must do before the worker can start. */
  readonly todo: readonly string[];
  readonly worker: string;
  /** The variables that the worker's db reads. */
  readonly variables: readonly string[];
  readonly urlVariable: string | undefined;
}

export async function planQueue(
  project: Project,
  db: DbChoice,
  tableOptions: ResolvedTableOptions,
  { dir, "url-variable": chosen }: QueueFlags,
): Promise<QueuePlan> {
  const { sources, config, configFile } = project;
  const model = db.module?.path ?? listSchemaFiles(sources, config)[0] ?? configFile;
  const style = detectStyle(sources, model);
  const start = db.module ? model : liftToGlobRoot(model, config);
  const usual = chooseQueueFolder(start, findPackageOf(model), config);
  const folder = toAppPath(dir ?? avoidOtherLibrary(usual, sources));
  const worker = posix.join(folder, `worker${style.extension}`);
  if (db.module !== undefined) {
    const changes = planQueueFiles(folder, db.module, style, tableOptions);
    const urlVariable = chosen ?? findExistingVariable(readCode(model));
    return { worker, changes, notes: [], todo: [], urlVariable, variables: toList(urlVariable) };
  }
  const path = posix.join(folder, `db${style.extension}`);
  const request = { ...project, path, style, driver: db.driver, urlVariable: chosen };
  const { code, notes, todo, urlVariable } = await planDbFile(request);
  const module = { path, importClause: "{ db }", code };
  const changes = planQueueFiles(folder, module, style, tableOptions);
  const note = `${db.reason}. The worker gets its own db in ${path}, to which your app's wrappers, logger and pool options do not apply.`;
  const variables = toList(urlVariable ?? variablesIn(code));
  return { worker, changes, notes: [note, ...notes], todo, urlVariable, variables };
}

function findPackageOf(path: string): string {
  const folder = posix.dirname(path);
  return folder === "." || existsSync(`${folder}/package.json`) ? folder : findPackageOf(folder);
}

/** An app that is switching keeps its old queue's code, often under the same name. */
function avoidOtherLibrary(folder: string, sources: Sources): string {
  const found = [...sources].filter(([path]) =>
    path.replace(SOURCE_EXTENSION, "/").startsWith(`${folder}/`),
  );
  const isOurs = found.some(([, code]) => code.includes("drizzle-queue"));
  return found.length === 0 || isOurs ? folder : posix.join(folder, "../job-queue");
}

/** Moves a match of a schema glob to the glob's fixed prefix, out of the folder of one feature. */
function liftToGlobRoot(file: string, { schema }: KitConfig): string {
  const root = toList(schema)
    .flatMap((glob) => /^(.*?)[^/]*[*?{]/.exec(toAppPath(glob))?.[1] ?? [])
    .find((prefix) => file.startsWith(prefix));
  return root === undefined ? file : root + posix.basename(file);
}
