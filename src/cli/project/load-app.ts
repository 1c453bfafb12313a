/** Finds the queue, the handlers and the worker among the exports of the app's modules. */
import { createRequire } from "node:module";
import { resolve } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import type { CheckJobsOptions } from "../../admin/index.js";
import { WORKER_OPTIONS } from "../../base/app-options.js";
import { tryOrUndefined } from "../../base/safe-read.js";
import { unrefTimer } from "../../base/time.js";
import type { DashboardOptions } from "../../dashboard/create-dashboard.js";
import type { PgDatabase } from "../../db/executor.js";
import type { JobMap } from "../../define/job-definition.js";
import type * as WorkerApi from "../../worker/index.js";
import { setAuditTarget } from "../audit-log.js";
import { type CommandContext, UsageError } from "../command.js";
import { getAppUrl } from "../database/app-database.js";
import { announceAppDatabase, checkAppDatabase } from "../database/find-database.js";
import { getBuiltApp } from "../loader/built-app.js";
import { importBuiltApp } from "../loader/import-built-app.js";
import type { ModuleExports } from "../loader/import-modules.js";
import { unblockPipes } from "../terminal/unblock-pipes.js";
import { announceEnvFiles, preserveDriverVariables } from "./environment.js";

type AppWorkerOptions = WorkerApi.WorkerOptions<JobMap, PgDatabase, string>;

/**
 * Imports files of the app for a command that has its own connection, and finds the app's queue,
 * handlers and schedules.
 *
 * @throws {UsageError} When a file cannot be imported, there is not exactly one queue, or the app
 * contradicts the command's target.
 */
export async function loadApp(
  files: readonly string[],
  context: CommandContext,
): Promise<Pick<CheckJobsOptions, "queue" | "handlers"> & Pick<DashboardOptions, "schedules">> {
  const { target } = context;
  const database = target.findDatabase();
  const imported = await preserveDriverVariables(async () => {
    target.exportVariables(database);
    const all = await importExports(files, context);
    for (const url of all.flatMap(findAppUrls))
      checkAppDatabase(target.options, target.environment, url, database);
    return all;
  });
  // A worker starts sooner without the admin API.
  const { isQueue } = await import("../../admin/check/check-jobs.js");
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
  target.useAppTables(queue.tables);
  const handlers = modules.flatMap((module) => module.handlers);
  const schedules = Object.assign({}, ...modules.flatMap((module) => module.schedules));
  if (handlers.length === 0) return { queue, schedules };
  return { queue, schedules, handlers: Object.assign(Object.create(null), ...handlers) };
}

/** A module with a worker for each shard has no single database to compare. */
function findAppUrls(exports: ModuleExports): readonly string[] {
  const dbs = findWorkers(exports).map((worker) => getWorkerOptions(worker).db);
  if (new Set(dbs).size > 1) return [];
  // A lazy `db` may throw outside a request.
  const url = tryOrUndefined(() => getAppUrl(Object(dbs[0] ?? exports["db"])));
  return url === undefined ? [] : [url];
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
export async function loadWorker(file: string, context: CommandContext): Promise<AppWorker> {
  const { target } = context;
  target.exportVariables();
  announceEnvFiles(target.environment);
  const [exports = {}] = await importExports([file], context);
  unblockPipes();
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
  target.useAppTables(options.queue.tables);
  const url = getAppUrl(options.db);
  if (url !== undefined) {
    checkAppDatabase(target.options, target.environment, url);
    // A worker starts even if its database is down, so it cannot ask whether there are other tables.
    announceAppDatabase(target.options, target.environment, url, target.tables);
  }
  setAuditTarget(url, target.tables);
  return { worker, options, api };
}

/** @throws {UsageError} If a flag names a database, which the app's module decides. */
export function assertNoDatabaseFlags(command: string, context: CommandContext): void {
  const flag = ["url", "url-variable"].find((name) => context.options[name] !== undefined);
  if (flag !== undefined)
    throw new UsageError(
      `Omit --${flag}: ${command} uses your app's db. Set the variable that it reads, or pass --env.`,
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
  const built = getBuiltApp();
  // A built folder has no esbuild.
  const importing = built
    ? importBuiltApp(built, options)
    : (await import("../loader/import-modules.js")).importModules(files, options);
  const modules = await importing.finally(() => clearTimeout(timer));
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
  const path = tryOrUndefined(() => createRequire(resolve(file)).resolve("drizzle-queue/worker"));
  return path === undefined ? import("../../worker/index.js") : import(pathToFileURL(path).href);
}
