/** A pre-deploy check that new code can run the jobs already in the database. */

import { copyArgument } from "../../base/copy-data.js";
import { assertKnownOptions, checkString, invalidOption, isObject } from "../../base/options.js";
import type { Executor, PgExecutor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { currentJobName } from "../../define/earlier-names.js";
import { collectFieldNames } from "../../define/field-names.js";
import { findOriginalIssues, parseOriginalPayload } from "../../define/follow-ups.js";
import type { JobContext } from "../../define/job-context.js";
import type { JobMap } from "../../define/job-definition.js";
import type { MessageMap } from "../../define/messages.js";
import { parseStoredValue } from "../../define/parse-payload.js";
import type { CheckedLimits } from "../../define/queue-limits.js";
import type { Schema } from "../../define/schema.js";
import type { Issue } from "../../errors.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import {
  createScheduleValidator,
  readSchedulePayloads,
} from "../../features/schedules/stored-payloads.js";
import { type JobsAwaitingMessage, listMessageWaits } from "../../features/steps/admin.js";
import { canReadTable } from "../../row/installed.js";
import { readUnfinishedPayloads } from "./sql.js";

/** The options of {@link checkJobs}. */
export interface CheckJobsOptions {
  /** The queue object of the app version to be deployed. */
  readonly queue: {
    readonly jobs: JobMap;
    readonly tables: TableNames;
    readonly maxPayloadBytes: number;
    readonly limits?: CheckedLimits | undefined;
    readonly messages?: MessageMap | undefined;
    readonly jobContext?: JobContext | undefined;
  };
  /** The database, or a replica of it. */
  readonly db: PgExecutor;
  /**
   * The handlers of all the app's workers. They are not called.
   * @default every defined job is assumed to have a handler
   */
  readonly handlers?: object | undefined;
  /** Only jobs of these queues, if several apps share the tables. @default all queues */
  readonly queues?: readonly string[] | undefined;
  /**
   * Queues that appear in no job definition, but that workers serve through their `queues` option.
   * @default the value of `queues`
   */
  readonly served?: readonly string[] | undefined;
}

/** The result of {@link checkJobs}. */
export interface JobsCheck {
  /**
   * True if the new code can run everything that is stored. Each job and schedule needs a handler,
   * a valid payload and a queue that workers poll. If a job is waiting for a message without a
   * timeout, the app must still declare that message.
   */
  readonly ok: boolean;
  /** One entry per stored job name, sorted by name. */
  readonly names: readonly CheckedName[];
  /**
   * The results per job name for schedules created with `queue.schedule()`. Here, `jobs` counts
   * schedules, and ids are schedule ids. Null if the role cannot read the user schedules table.
   */
  readonly userSchedules: readonly CheckedName[] | null;
  /**
   * Queues that stored jobs or user schedules use but no job definition does. Workers serve them
   * only if they are listed in the `queues` option.
   */
  readonly otherQueues: readonly string[];
  /**
   * Jobs that are waiting for a message without a timeout. Omitted if there are none. If the new
   * code removes such a wait, nothing wakes these jobs: pass their `ids` to `runNowMany` after the
   * deploy.
   */
  readonly waits?: readonly CheckedWaits[];
}

/** Jobs that are waiting for a message without a timeout. */
export interface CheckedWaits extends JobsAwaitingMessage {
  /** Whether `createQueue({ messages })` lists the awaited message, so the app can send it. */
  readonly isDeclared: boolean;
}

/** Limits for one page. `bytes` is for schedules, and assumes payloads of the maximum size. */
const PAYLOAD_PAGE_LIMITS = { jobs: 1_000, bytes: 64 * 1024 * 1024 };

/**
 * Checks whether this version of the app can run all queued and running jobs, and the jobs that
 * user schedules will enqueue. Call it before a deploy. The result contains no payload values.
 *
 * It reads pages of at most 1,000 jobs, writes nothing and locks no rows. A job that is enqueued or
 * rescheduled concurrently may be missed or counted twice. For user schedules, the job's keys are
 * checked too. With `queues`, schedules of unknown jobs are assumed to belong to another app.
 *
 * @throws {QueueError} `INVALID_OPTION` if an option is unknown or invalid, or `TABLES_MISSING` if
 * the migration has not run. Database errors propagate.
 * @example
 * const { ok, names } = await checkJobs({ queue, db, handlers });
 * if (!ok) console.error(names.filter(({ unfit, hasHandler }) => unfit > 0 || !hasHandler));
 */
export async function checkJobs(options: CheckJobsOptions): Promise<JobsCheck> {
  return checkStoredJobs(copyArgument(options, ["queue", "db"]));
}

async function checkStoredJobs(options: CheckJobsOptions): Promise<JobsCheck> {
  checkOptions(options);
  const { jobs, tables } = options.queue;
  const executor = toExecutor("checkJobs", options.db);
  const limit = PAYLOAD_PAGE_LIMITS.jobs;
  const checks = new Map<string, PayloadValidator>();
  const queues = new Set<string>();
  for (const queue of new Set<string | null>(options.queues ?? [null]))
    for await (const page of readUnfinishedPayloads(executor, tables, { queue, limit }))
      for (const job of page) {
        const check = checks.get(job.name) ?? createValidatorForName(job.name, options);
        checks.set(job.name, check);
        check.add(
          job,
          () => findContextProblem(options, job.context) ?? findFollowUpProblem(jobs, job),
        );
        queues.add(job.queue);
      }
  const names = getSortedResults(checks);
  const userSchedules = await checkUserSchedules(executor, options, queues);
  for (const { queue } of Object.values(jobs)) queues.delete(queue);
  const otherQueues = [...queues].toSorted();
  const waits = await checkMessageWaits(executor, options);
  const ok =
    canRunAllJobs(names.concat(userSchedules ?? []), waits) &&
    findUnservedQueues(otherQueues, options).length === 0;
  return { ok, names, userSchedules, otherQueues, ...(waits.length > 0 && { waits }) };
}

function findContextProblem({ queue }: CheckJobsOptions, context: unknown): string | undefined {
  if (queue.jobContext === undefined || parseStoredValue(queue.jobContext.schema, context).ok)
    return undefined;
  return context === null ? "the context is missing" : "the context does not fit";
}

const findFollowUpProblem = (
  jobs: JobMap,
  { name, payload }: { readonly name: string; readonly payload: unknown },
): string | undefined =>
  findOriginalIssues(jobs, currentJobName(jobs, name), payload) &&
  "the original job's payload does not fit, and would be null";

const canRunAllJobs = (names: readonly CheckedName[], waits: readonly CheckedWaits[]): boolean =>
  names.every(({ unfit, hasHandler }) => unfit === 0 && hasHandler) &&
  waits.every(({ isDeclared }) => isDeclared);

async function checkMessageWaits(
  executor: Executor,
  { queue: { tables, messages }, queues }: CheckJobsOptions,
): Promise<readonly CheckedWaits[]> {
  const listed = await listMessageWaits(executor, tables, queues);
  return listed.map((waits) => ({
    ...waits,
    isDeclared: messages === undefined || Object.hasOwn(messages, waits.message),
  }));
}

export const findUnservedQueues = (
  otherQueues: readonly string[],
  { queues = [], served = queues }: Pick<CheckJobsOptions, "queues" | "served">,
): readonly string[] => otherQueues.filter((queue) => !served.includes(queue));

/**
 * Checks that each schedule created with `queue.schedule()` could still enqueue its job.
 *
 * @param queues Output parameter: the schedules' queues are added to this set.
 */
async function checkUserSchedules(
  executor: Executor,
  options: CheckJobsOptions,
  queues: Set<string>,
): Promise<JobsCheck["userSchedules"]> {
  const { jobs, tables, maxPayloadBytes } = options.queue;
  const limit = Math.min(
    PAYLOAD_PAGE_LIMITS.jobs,
    Math.ceil(PAYLOAD_PAGE_LIMITS.bytes / maxPayloadBytes),
  );
  if (!(await canReadTable(executor, tables, "userSchedules"))) return null;
  const checks = new Map<string, PayloadValidator>();
  const findProblem = createScheduleValidator(options.queue);
  for await (const schedule of readSchedulePayloads(executor, tables, limit)) {
    const queue = schedule.queue ?? jobs[currentJobName(jobs, schedule.name)]?.queue;
    if (options.queues?.every((selectedQueue) => selectedQueue !== queue)) continue;
    const check = checks.get(schedule.name) ?? createValidatorForName(schedule.name, options);
    checks.set(schedule.name, check);
    const { context = null }: { readonly context?: unknown } = schedule.settings;
    check.add(schedule, () => findProblem(schedule) ?? findContextProblem(options, context));
    if (schedule.queue !== null) queues.add(schedule.queue);
  }
  return getSortedResults(checks);
}

const getSortedResults = (checks: ReadonlyMap<string, PayloadValidator>): readonly CheckedName[] =>
  [...checks.values()].map((each) => each.result()).toSorted((a, b) => (a.name < b.name ? -1 : 1));

function createValidatorForName(
  name: string,
  { queue: { jobs }, handlers = jobs }: CheckJobsOptions,
): PayloadValidator {
  const runsAs = currentJobName(jobs, name);
  const schema: Schema | undefined = jobs[runsAs]?.payload;
  if (schema === undefined) return createValidator({ name, runsAs: null, hasHandler: false });
  const hasHandler = Object.entries(handlers).some(([key, handler]) => key === runsAs && handler);
  return createValidator({ name, runsAs, hasHandler }, schema);
}

/** Detects a `createQueue` result by its shape, as it may come from another copy of the package. */
export const isQueue = (value: unknown): value is CheckJobsOptions["queue"] =>
  isObject(value) &&
  isObject(value["jobs"]) &&
  isObject(value["tables"]) &&
  typeof value["maxPayloadBytes"] === "number";

function checkOptions(options: CheckJobsOptions): void {
  assertKnownOptions("checkJobs()", options, ["queue", "db", "handlers", "queues", "served"]);
  const { queue, handlers, queues, served } = options;
  if (!isQueue(queue))
    throw invalidOption("checkJobs(): queue", "a queue returned by createQueue()", queue);
  if (handlers !== undefined && !isObject(handlers))
    throw invalidOption("checkJobs(): handlers", "an object", handlers);
  if (served !== undefined) checkQueueNames("checkJobs(): served", served, 0);
  if (queues !== undefined) checkQueueNames("checkJobs(): queues", queues, 1);
}

function checkQueueNames(option: string, queues: readonly string[], minLength: 0 | 1): void {
  const expected = `a list of ${minLength ? "at least one queue name" : "queue names"}`;
  if (!Array.isArray(queues) || queues.length < minLength)
    throw invalidOption(option, expected, queues);
  for (const name of queues) checkString(option, name);
}

/** The result of `checkJobs` for one job name. */
export interface CheckedName {
  /** The job name as stored in the database. */
  readonly name: string;
  /** The job's name in the code, which differs after a rename. Null if the job is not defined. */
  readonly runsAs: string | null;
  readonly hasHandler: boolean;
  /** The number of queued and running jobs. */
  readonly jobs: number;
  /**
   * The number of jobs with an outdated payload that the job's `migratePayload` schema can upgrade.
   */
  readonly lifted: number;
  /**
   * The number of jobs whose payload or context fails validation. In the `userSchedules` results,
   * it counts the schedules that could not enqueue their job for any reason.
   */
  readonly unfit: number;
  /** Up to 20 validation problems, most common first. */
  readonly problems: readonly PayloadProblem[];
}

/** A validation problem at one path in the stored payloads. */
export interface PayloadProblem {
  /**
   * The path of the invalid payload field, such as `items.*.price`, where `*` is any array index or
   * record key. Empty if the problem concerns the whole payload.
   */
  readonly path: string;
  /**
   * What is wrong. Usually this is the schema's issue code, such as `invalid_type`. It may also say
   * that upgrading an outdated payload failed, or why a schedule could not enqueue its job.
   */
  readonly problem: string;
  /** The number of affected jobs. */
  readonly jobs: number;
  /** The id of one affected job. */
  readonly exampleId: number;
}

/** Accumulates validation results for one job name, without retaining payloads. */
interface PayloadValidator {
  /**
   * Validates one job's payload and adds the outcome to the totals.
   *
   * @param findProblem An additional check, called only if the payload is valid.
   */
  add(
    job: { readonly id: number; readonly payload: unknown },
    findProblem?: () => string | undefined,
  ): void;
  result(): CheckedName;
}

/** Limits on the distinct validation problems that are tracked and reported per job name. */
const [MAX_TRACKED_PROBLEMS, MAX_REPORTED_PROBLEMS] = [1_000, 20];

/** Creates a payload validator for one job name. Without a `schema`, it only counts the jobs. */
function createValidator(
  jobInfo: Pick<CheckedName, "name" | "runsAs" | "hasHandler">,
  schema?: Schema,
): PayloadValidator {
  const counts = { jobs: 0, lifted: 0, unfit: 0 };
  const problems = new Map<string, PayloadProblem>();
  const fields: ReadonlySet<string | number> = schema ? collectFieldNames(schema) : new Set();

  const recordIssues = (id: number, issues: readonly Issue[]): void => {
    const countedKeys = new Set<string>();
    for (const { path: keys, message: problem } of issues) {
      const path = keys.map((key) => (fields.has(key) ? key : "*")).join(".");
      const key = `${path}\0${problem}`;
      const { jobs, exampleId } = problems.get(key) ?? { jobs: 0, exampleId: id };
      if (countedKeys.has(key) || (jobs === 0 && problems.size === MAX_TRACKED_PROBLEMS)) continue;
      countedKeys.add(key);
      problems.set(key, { path, problem, jobs: jobs + 1, exampleId });
    }
  };

  return {
    add({ id, payload }, findProblem) {
      counts.jobs += 1;
      if (schema === undefined) return;
      const read = parseStoredValue(schema, payload);
      const problem = read.ok ? findProblem?.() : undefined;
      if (!read.ok || problem !== undefined) {
        counts.unfit += 1;
        recordIssues(id, read.ok ? [{ path: [], message: `${problem}` }] : read.issues);
      } else if (
        [read, parseOriginalPayload(schema, payload)].some((each) => each?.ok && each.lifted)
      )
        counts.lifted += 1;
    },
    result: () => ({
      ...jobInfo,
      ...counts,
      problems: [...problems.values()]
        .toSorted((a, b) => b.jobs - a.jobs)
        .slice(0, MAX_REPORTED_PROBLEMS),
    }),
  };
}
