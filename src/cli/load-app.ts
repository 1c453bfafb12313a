/** Finds the queue, the handlers and the worker among the exports of the app's modules. */
import { createRequire } from "node:module";
import { resolve } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { isQueue } from "../admin/check-jobs.js";
import type { CheckJobsOptions } from "../admin/index.js";
import { WORKER_OPTIONS } from "../base/app-options.js";
import { unrefTimer } from "../base/time.js";
import type { DashboardOptions } from "../dashboard/create-dashboard.js";
import type { PgDatabase } from "../db/executor.js";
import type { JobMap } from "../define/job-definition.js";
import type * as WorkerApi from "../worker/index.js";
import { type CommandContext, UsageError } from "./command.js";
import { announceEnvFiles, loadAppEnvironment, withAppEnvironment } from "./environment.js";
import { announceAppDatabase } from "./find-database.js";
import { importModules, type ModuleExports } from "./loader/import-modules.js";

type AppWorkerOptions = WorkerApi.WorkerOptions<JobMap, PgDatabase, string>;

/**
 * Imports files of the app for a command that has its own connection, and finds the app's queue,
 * handlers and schedules.
 *
 * @throws {UsageError} When a file cannot be imported, or there is not exactly one queue.
 */
export async function loadApp(
  command: string,
  files: readonly string[],
  context: CommandContext,
): Promise<Pick<CheckJobsOptions, "queue" | "handlers"> & Pick<DashboardOptions, "schedules">> {
  assertNoTableFlags(command, context);
  const imported = await withAppEnvironment(context.findDatabase(), context.envFiles, () =>
    importExports(files, context),
  );
  // A worker stands for the queue and the handlers that it was created with.
  const modules = imported.map((exports) => {
    const workers = findWorkers(exports).map(getWorkerOptions);
    const all = [exports, ...workers];
    return {
      queues: [...Object.values(exports), ...workers.map(({ queue }) => queue)].filter(isQueue),
      handlers: all.map(({ handlers }) => handlers).filter((each) => typeof each === "object"),
      schedules: (workers.length > 0 ? workers : [exports]).map(({ schedules }) => schedules),
    };
  });
  const queues = new Set(modules.flatMap((module) => module.queues));
  const [queue] = queues;
  if (queue === undefined || queues.size > 1)
    throw new UsageError(
      `Found ${queues.size} queues in ${files.join(", ")}. Specify a file that exports exactly one: export const queue = createQueue({ jobs })`,
    );
  const unusedAt = modules.findIndex(
    (module) => module.queues.length + module.handlers.length === 0,
  );
  if (unusedAt !== -1)
    throw new UsageError(`${files[unusedAt]} exports neither the queue nor a "handlers" object.`);
  const handlers = modules.flatMap((module) => module.handlers);
  const schedules = Object.assign({}, ...modules.flatMap((module) => module.schedules));
  if (handlers.length === 0) return { queue, schedules };
  return { queue, schedules, handlers: Object.assign(Object.create(null), ...handlers) };
}

/** The worker or drain that a module of the app exports. */
export interface AppWorker {
  /** Undefined if the module exports a drain. */
  readonly worker: WorkerApi.Worker | undefined;
  readonly options: AppWorkerOptions;
  /** The app's own copy of "drizzle-queue/worker". In a monorepo, the CLI may belong to another. */
  readonly api: typeof WorkerApi;
}

/** @throws {UsageError} Unless the file exports one worker that is not started, or one drain. */
export async function loadWorker(
  file: string,
  context: CommandContext,
  defaultMode: "development" | "production",
): Promise<AppWorker> {
  const { envFiles: env, urlVariable } = context;
  const environment = loadAppEnvironment({ env, urlVariable }, defaultMode);
  announceEnvFiles(environment);
  const [exports = {}] = await importExports([file], context);
  const all = findWorkers(exports);
  const workers = all.filter((each): each is WorkerApi.Worker => typeof each !== "function");
  const [found, ...others] = workers.length > 0 ? workers : all;
  if (found === undefined || others.length > 0) {
    const remedy =
      found === undefined
        ? "export const worker = createWorker({ queue, db, handlers })"
        : "run one process for each, or start them in a script of your own: await Promise.all(workers.map((worker) => runUntilSignal(worker)))";
    throw new UsageError(`${file} must export exactly one worker or drain: ${remedy}`);
  }
  const [worker] = workers;
  if (worker !== undefined && worker.health().status !== "new")
    throw new UsageError(`${file} starts its worker. ${DO_NOT_START}`);
  const api = await importWorkerApi(file);
  const options = getWorkerOptions(found);
  announceAppDatabase(options.db, environment, urlVariable);
  return { worker, options, api };
}

/** @throws {UsageError} If a flag names a database or tables, which the app's module decides. */
export function assertNoDatabaseFlags(command: string, context: CommandContext): void {
  assertNoTableFlags(command, context);
  const flag = ["url", "url-variable"].find((name) => context.options[name] !== undefined);
  if (flag !== undefined)
    throw new UsageError(
      `Omit --${flag}: ${command} uses your app's db. Set the variable that it reads, or pass --env.`,
    );
}

/** @throws {UsageError} If `--schema` or `--prefix` is given. */
function assertNoTableFlags(command: string, { options }: CommandContext): void {
  if ((options["schema"] ?? options["prefix"]) !== undefined)
    throw new UsageError(
      `Omit --schema and --prefix: ${command} reads them from your queue definition.`,
    );
}

const DO_NOT_START = "Export the worker without calling start() or runUntilSignal().";
const SLOW_IMPORT_MS = 10_000;

async function importExports(
  files: readonly string[],
  { options }: CommandContext,
): Promise<readonly ModuleExports[]> {
  const warning = `Still importing ${files.join(", ")}. Does it run a worker? ${DO_NOT_START}\n`;
  const timer = setTimeout(() => process.stderr.write(warning), SLOW_IMPORT_MS);
  unrefTimer(timer);
  const modules = await importModules(files, options).finally(() => clearTimeout(timer));
  // A CommonJS module's exports appear under `default`.
  return modules.map((exports) => ({ ...Object(exports["default"]), ...exports }));
}

/** Returns the exported workers and drains. */
const findWorkers = (exports: ModuleExports): readonly object[] =>
  [...new Set(Object.values(exports))].filter((value): value is object =>
    Object.hasOwn(Object(value), WORKER_OPTIONS),
  );

const getWorkerOptions = (worker: object): AppWorkerOptions => Reflect.get(worker, WORKER_OPTIONS);

async function importWorkerApi(file: string): Promise<typeof WorkerApi> {
  let path: string;
  try {
    path = createRequire(resolve(file)).resolve("drizzle-queue/worker");
  } catch {
    return import("../worker/index.js");
  }
  return import(pathToFileURL(path).href);
}
