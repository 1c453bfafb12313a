import { tellOfUse } from "../drizzle/database-use.js";
import { drizzleExecutor, type PgExecutor, unsentQuery } from "../drizzle/executor.js";
import { isTransaction } from "../drizzle/transaction.js";
import { QueueError } from "../errors.js";
import { invalidOption } from "../options/option-checks.js";
import type { insertInBatch } from "../queries/enqueue/insert-in-batch.js";
import type { JobMap } from "../registry/job-definition.js";
import type { NewJob } from "../row/insert.js";
import type { BatchDatabase, Enqueue, Enqueued, EnqueueItem } from "./enqueue.js";
import type { EnqueueOptions } from "./enqueue-options.js";
import type { IdleWorkerCache } from "./idle-worker-cache.js";
import { type BatchParts, insertBatch, insertFollowed, keyTaken, report } from "./insert-batch.js";
import { type EnqueueStatements, insertOrFind } from "./insert-or-find.js";
import { prepareBatch } from "./prepare-batch.js";
import { type Admission, prepareJob } from "./prepare-job.js";

/** What the enqueue functions need. */
export interface EnqueueParts extends Admission, BatchParts {
  readonly statements: EnqueueStatements & {
    readonly insertInBatch: ReturnType<typeof insertInBatch>;
  };
  readonly idleWorkersIn: (db: PgExecutor) => IdleWorkerCache;
}

/**
 * Creates the enqueue functions.
 *
 * They are async, so that every error is a rejection. But they await nothing before their statement
 * is sent. After an `await`, the statement could land in the transaction of another request.
 */
export function createEnqueue<M extends JobMap>(parts: EnqueueParts): Enqueue<M> {
  const functions = {
    async enqueue(tx: PgExecutor, name: string, payload: unknown, options?: EnqueueOptions) {
      requireTransaction("enqueue", tx);
      return insertFollowed(parts, tx, [prepareJob(parts, name, payload, options)], insertOne);
    },
    async enqueueMany(tx: PgExecutor, items: readonly EnqueueItem<JobMap>[]) {
      requireTransaction("enqueueMany", tx);
      return insertBatch(parts, tx, prepareBatch(parts, items));
    },
    async enqueueNow(db: PgExecutor, name: string, payload: unknown, options?: EnqueueOptions) {
      if (typeof (db as Partial<PgExecutor> | undefined)?.execute !== "function") {
        throw invalidOption("enqueueNow(): db", "a Drizzle database or transaction", db);
      }
      return insertFollowed(parts, db, [prepareJob(parts, name, payload, options)], insertOne);
    },
    enqueueInBatch(db: PgExecutor, name: string, payload: unknown, options?: EnqueueOptions) {
      if (typeof (db as Partial<BatchDatabase> | undefined)?.batch !== "function")
        throw invalidOption(
          "enqueueInBatch(): db",
          "a Drizzle database that has batch(), such as one of drizzle-orm/neon-http",
          db,
        );
      const job = prepareJob(parts, name, payload, options);
      parts.backlogs?.checkInBatch(job);
      tellOfUse(db);
      return unsentQuery(db, parts.statements.insertInBatch(job));
    },
  };
  return functions as unknown as Enqueue<M>;
}

async function insertOne(
  parts: EnqueueParts,
  db: PgExecutor,
  [job]: readonly [NewJob],
): Promise<Enqueued> {
  // Outside of a transaction the cache is not used. It may need a second statement, which might
  // wait for a free connection.
  const idleWorkers = isTransaction(db) ? parts.idleWorkersIn(db) : undefined;
  const insert = () => insertOrFind(drizzleExecutor(db), parts.statements, job, idleWorkers);
  const inserted = await (parts.backlogs?.one(db, job, insert) ?? insert());
  if (inserted.conflict)
    throw new QueueError(
      "IDEMPOTENCY_CONFLICT",
      `${keyTaken(job.name)}, that of job ${inserted.id}. Use another key.`,
    );
  return report(parts, job, inserted, inserted.created);
}

function requireTransaction(who: string, tx: unknown): void {
  if (isTransaction(tx)) return;
  throw new QueueError(
    "NOT_A_TRANSACTION",
    `${who}() needs the \`tx\` of db.transaction(async (tx) => …). Outside of a transaction, call enqueueNow(db, …).`,
  );
}
