import type { Executor } from "../db/executor.js";
import { type Template, template } from "../db/statement.js";
import type { TableNames } from "../db/table-names.js";
import { QueueError } from "../errors.js";
import type { NewJob } from "../row/insert.js";
import { type IdleWorkerCache, instant, isRecent } from "./idle-worker-cache.js";
import { type BatchStatement, insertJobs } from "./insert-many.js";
import { fitsSingleInsert, insertJob, type JobStatement, wakeForJob } from "./insert-one.js";
import type { InsertedJob } from "./new-job.js";

/** The statements of the enqueue functions, prepared for one set of tables. */
export interface EnqueueStatements {
  readonly insertOne: JobStatement;
  readonly insertMany: BatchStatement;
  readonly wake: Template;
  readonly withdraw: Template;
}

/**
 * How often a key may be taken and freed again while we try, before we give up. If another client
 * deletes jobs in a tight loop, every second round may be lost.
 */
const MAX_ROUNDS = 100;

/**
 * Inserts a job, or finds the job that has its idempotency key.
 *
 * That is one statement. There is a second one in three rare cases:
 *
 * - Another transaction commits the same key while we wait for it. The second statement sees that
 *   job, or inserts if it is gone.
 * - Another job has become the head of the ordering key since the statement began.
 * - The cache said that no worker is idle, and is too old by now, so a worker has to be woken after
 *   all.
 *
 * @param idleWorkers Says whether to look for an idle worker. Undefined: always look.
 * @throws {QueueError} `KEY_CONTENDED` when the key is taken and freed again over and over.
 */
export async function insertOrFind(
  executor: Executor,
  statements: EnqueueStatements,
  job: NewJob,
  idleWorkers: IdleWorkerCache | undefined,
): Promise<InsertedJob> {
  if (!fitsSingleInsert(job)) {
    // One job is always answered, be it by a conflict.
    const [answer] = await insertOrFindMany(executor, statements, [job]);
    return answer as InsertedJob;
  }
  for (let round = 0; round < MAX_ROUNDS; round += 1) {
    const answer = await insertAndWake(executor, statements, job, idleWorkers);
    if (answer !== undefined) return answer;
  }
  throw gaveUp();
}

/** Inserts the job, and wakes a worker unless another enqueue has just found no idle worker. */
async function insertAndWake(
  executor: Executor,
  { insertOne, wake }: EnqueueStatements,
  job: NewJob,
  idleWorkers: IdleWorkerCache | undefined,
): Promise<InsertedJob | undefined> {
  if (idleWorkers === undefined) return insertJob(executor, insertOne, job, "now");
  const calledAt = instant();
  const isQuiet = idleWorkers.foundNone(job);
  const answer = await insertJob(executor, insertOne, job, isQuiet ? "quiet" : "telling");
  if (answer?.foundNoWorker) idleWorkers.rememberNone(job, calledAt);
  // The insert may have waited for a lock, and a worker may be idle by now.
  if (isQuiet && answer?.created && !isRecent(calledAt))
    await wakeForJob(executor, wake, job, answer.id);
  return answer;
}

/**
 * Inserts several jobs, or finds the jobs that have their idempotency keys. Answers in the order of
 * `jobs`, of which no two may share a name and key.
 *
 * If a key belongs to another input, no job is inserted. The answer then holds that conflict, and
 * may lack other jobs.
 *
 * @param firstRound What the first statement has answered, if the caller has sent it.
 * @throws {QueueError} `KEY_CONTENDED` as above. Then no job is inserted.
 */
export async function insertOrFindMany(
  executor: Executor,
  statements: Pick<EnqueueStatements, "insertMany" | "withdraw">,
  jobs: readonly NewJob[],
  firstRound?: readonly (InsertedJob | undefined)[],
): Promise<readonly (InsertedJob | undefined)[]> {
  let answers: readonly (InsertedJob | undefined)[] = [];
  let missing = jobs;
  for (let round = 0; round < MAX_ROUNDS; round += 1) {
    const found =
      (round === 0 && firstRound) || (await insertJobs(executor, statements.insertMany, missing));
    let next = 0;
    answers = jobs.map((_, place) => answers[place] ?? found[next++]);
    if (found.some((answer) => answer?.conflict)) break;
    missing = jobs.filter((_, place) => answers[place] === undefined);
    if (missing.length > 0) continue;
    if (areInOrder(jobs, answers)) return answers;
    await withdrawJobs(executor, statements.withdraw, createdIn(answers));
    answers = [];
    missing = jobs;
  }
  // Deletes the jobs that an earlier round has inserted.
  await withdrawJobs(executor, statements.withdraw, createdIn(answers));
  if (answers.some((answer) => answer?.conflict)) return answers;
  throw gaveUp();
}

/**
 * Whether the jobs of each ordering key have the order in which they were given. If some were
 * inserted in a later round, a job may come after one that it should precede, or may have been
 * replaced in the wrong order.
 */
function areInOrder(
  jobs: readonly NewJob[],
  answers: readonly (InsertedJob | undefined)[],
): boolean {
  const last = new Map<string, number>();
  return jobs.every(({ queue, orderingKey, maxDelayMs }, place) => {
    const answer = answers[place];
    const isPlaced = answer?.created === true || maxDelayMs !== null;
    if (orderingKey === null || answer === undefined || !isPlaced) return true;
    const key = `${queue}\0${orderingKey}`;
    const isBehind = answer.id > (last.get(key) ?? 0);
    last.set(key, answer.id);
    return isBehind;
  });
}

const createdIn = (answers: readonly (InsertedJob | undefined)[]): readonly number[] =>
  answers.flatMap((answer) => (answer?.created ? [answer.id] : []));

const gaveUp = (): QueueError =>
  new QueueError(
    "KEY_CONTENDED",
    `A key was taken and freed ${MAX_ROUNDS} times, or the jobs table's sequence is behind. Try again. If it persists, run npx drizzle-queue doctor.`,
  );

const WITHDRAW_JOBS = "delete from {jobs} where id = any($ids::text::bigint[])";

/** Prepares the statement for a set of tables. */
export const withdrawJobsTemplate = (tables: TableNames): Template =>
  template("withdraw_jobs", WITHDRAW_JOBS, tables);

/**
 * Deletes jobs that this transaction has inserted. It is still open, so no other transaction has
 * seen them.
 */
async function withdrawJobs(
  executor: Executor,
  statement: Template,
  ids: readonly number[],
): Promise<void> {
  if (ids.length > 0) await executor.run(statement.bind({ ids: `{${ids.join(",")}}` }));
}
