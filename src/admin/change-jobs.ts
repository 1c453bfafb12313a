import { type Executor, isTransaction, type PgExecutor } from "../db/executor.js";
import { isSerializationFailure } from "../db/sql-errors.js";
import type { TableNames } from "../db/table-names.js";
import type { JobNames } from "../define/earlier-names.js";
import { findKeyMates } from "../features/ordering/operate.js";
import {
  type ByIdempotencyKey,
  type ByOrderingKey,
  byIdempotencyKey,
  byOrderingKey,
  checkId,
  checkIds,
  executorOf,
  isByKey,
  type KeyRequest,
  USUAL_STATES,
} from "./arguments.js";
import { findIds } from "./key-lookup.js";
import type { ChangeAnswer, JobChange, Remark } from "./sql/change-jobs.js";

/** The answer for one job. */
export interface JobAnswer<A> extends Remark<A> {
  readonly id: number;
  readonly answer: A;
}

/** The two functions of a change: for one job, and for any number. */
export interface Changes<A> {
  readonly one: (db: PgExecutor, job: number | ByIdempotencyKey) => Promise<A>;
  /** Answers in the order of the ids. */
  readonly many: (
    db: PgExecutor,
    jobs: readonly number[] | ByOrderingKey,
  ) => Promise<readonly JobAnswer<A>[]>;
}

/** What the functions need to change jobs. */
interface JobChanger<A> {
  readonly change: JobChange<A>;
  readonly keyMatesOf: ReturnType<typeof findKeyMates>;
  readonly tables: TableNames;
}

/** The database or transaction of a call. */
interface Place {
  readonly executor: Executor;
  readonly isInTransaction: boolean;
  /** The number of the transaction, if an earlier statement of the call has told it. */
  readonly transaction?: string | null;
}

/** Prepares what all changes of a queue's jobs share. The function that it gives makes the two functions of a change. */
export function changesOf(queue: {
  readonly tables: TableNames;
  readonly jobs: JobNames;
}): <A>(who: keyof typeof USUAL_STATES, change: JobChange<A>) => Changes<A | "busy" | "missing"> {
  const lookups = { keyMatesOf: findKeyMates(queue.tables), tables: queue.tables };
  return (who, change) => functionsOf(who, { ...lookups, change }, queue.jobs);
}

/** Makes the two functions of a change, such as `cancel` and `cancelMany`. */
function functionsOf<A>(
  who: keyof typeof USUAL_STATES,
  changer: JobChanger<A>,
  names: JobNames,
): Changes<A | "busy" | "missing"> {
  const { tables } = changer;
  const placeOf = (caller: string, db: PgExecutor): Place => ({
    executor: executorOf(caller, db),
    isInTransaction: isTransaction(db),
  });
  const changeByKey = async (
    place: Place,
    key: KeyRequest,
  ): Promise<readonly JobAnswer<A | "busy">[]> => {
    const { ids, transaction } = await findIds(place.executor, tables, key, place.isInTransaction);
    return changeJobs(changer, { ...place, transaction }, ids);
  };
  return {
    async one(db, job) {
      if (isByKey(job)) {
        const key = byIdempotencyKey(`${who}()`, job, names);
        const [found] = await changeByKey(placeOf(who, db), key);
        return found?.answer ?? "missing";
      }
      checkId(`${who}(): id`, job);
      const [first] = await changeJobs(changer, placeOf(who, db), [job]);
      if (first === undefined) throw new TypeError("A statement gave no answer for its job.");
      return first.answer;
    },
    async many(db, jobs) {
      if (isByKey(jobs)) {
        const key = byOrderingKey(`${who}Many()`, jobs, USUAL_STATES[who]);
        return changeByKey(placeOf(`${who}Many`, db), key);
      }
      checkIds(`${who}Many(): ids`, jobs);
      return changeJobs(changer, placeOf(`${who}Many`, db), jobs);
    },
  };
}

/**
 * How long to wait before locked jobs are tried again, in milliseconds. A statement of a worker
 * locks a row for a few milliseconds, and `commit` only during its last statement.
 */
const PAUSES_MS = [5, 20, 50, 100];

/**
 * Changes jobs, the oldest first. Answers in the order of the ids.
 *
 * It does not wait for locked rows, since another transaction may hold them for long. It tries them
 * again a few times, and then answers `busy`.
 */
async function changeJobs<A>(
  { change, keyMatesOf }: JobChanger<A>,
  { executor, isInTransaction, transaction: known = null }: Place,
  ids: readonly number[],
): Promise<readonly JobAnswer<A | "busy">[]> {
  const answers = new Map<number, JobAnswer<A | "busy">>();
  let left: readonly number[] = [...new Set(ids)].toSorted((a, b) => a - b);
  // In a transaction, jobs with the same ordering key need no common batch, since all changes take
  // effect together. And nothing may be awaited before the first statement is sent, or it could
  // land in another transaction.
  const keyMates = isInTransaction || left.length <= BATCH ? [] : await keyMatesOf(executor, left);
  let transaction = known;

  const round = async (): Promise<void> => {
    for (const batch of batchesOf(left, keyMates)) {
      const request = { ids: batch, isInTransaction, transaction };
      const found = await change(executor, request).catch((error: unknown): ChangeAnswer<A> => {
        // This error ends the caller's transaction. Outside of a transaction, the statement can
        // simply be sent again.
        if (isInTransaction || !isSerializationFailure(error)) throw error;
        return { answers: new Map(batch.map((id) => [id, "busy"])), transaction, parents: [] };
      });
      transaction = found.transaction;
      for (const [id, answer] of found.answers)
        answers.set(id, { id, answer, ...found.remarks?.get(id) });
    }
  };

  await round();
  for (const pauseMs of PAUSES_MS) {
    left = left.filter((id) => answers.get(id)?.answer === "busy");
    if (left.length === 0) break;
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
    await round();
  }
  return ids.map((id) => answers.get(id) ?? { id, answer: "busy" });
}

/** How many jobs one statement changes. It may be more if they share an ordering key. */
const BATCH = 1_000;

/**
 * Splits jobs into batches, one for each statement, and keeps their order.
 *
 * Jobs with the same ordering key stay in one batch. Otherwise, when a statement ends the first of
 * them, workers could start the next one before the next statement reaches it.
 *
 * @param keyMates Lists of jobs that share an ordering key.
 */
function batchesOf(
  ids: readonly number[],
  keyMates: readonly (readonly number[])[],
): readonly (readonly number[])[] {
  const matesOf = new Map(keyMates.flatMap((mates) => mates.map((id) => [id, mates] as const)));
  const left = new Set(ids);
  const batches: number[][] = [[]];
  for (const id of ids) {
    // It was added with an earlier job of its key.
    if (!left.has(id)) continue;
    const together = (matesOf.get(id) ?? [id]).filter((mate) => left.delete(mate));
    const last = batches.at(-1) ?? [];
    if (last.length === 0 || last.length + together.length <= BATCH)
      for (const mate of together) last.push(mate);
    else batches.push(together);
  }
  return batches.filter((batch) => batch.length > 0);
}
