import { drizzleExecutor, type PgExecutor } from "../drizzle/executor.js";
import { QueueError } from "../errors.js";
import { followed } from "../instrumentation/emitter.js";
import type { QueueEvent } from "../instrumentation/instrumentation.js";
import type { EnqueuedJob, QueueWork, TraceContext } from "../instrumentation/listener.js";
import type { InsertedJob } from "../queries/enqueue/enqueue-parts.js";
import { toJson } from "../registry/json-value.js";
import type { NewJob } from "../row/insert.js";
import type { BacklogGuard } from "./backlog/backlog-guard.js";
import { findDuplicates } from "./batch-duplicates.js";
import type { Enqueued } from "./enqueue.js";
import { withKey } from "./enqueued-key.js";
import { type EnqueueStatements, insertOrFindMany } from "./insert-or-find.js";

/** What it takes to insert jobs that have been checked. */
export interface BatchParts {
  readonly maxPayloadBytes: number;
  readonly statements: Pick<EnqueueStatements, "insertMany" | "withdraw">;
  /** Undefined if no backlog has a limit, and for the jobs of a step, which are never refused. */
  readonly backlogs?: BacklogGuard | undefined;
  readonly emit: ((event: QueueEvent) => void) | undefined;
  readonly follow: ((work: QueueWork) => void) | undefined;
}

/** Inserts jobs that have been checked, all or none, and answers in their order. */
export const insertBatch = (
  parts: BatchParts,
  tx: PgExecutor,
  jobs: readonly NewJob[],
): Promise<readonly Enqueued[]> => insertFollowed(parts, tx, jobs, insertMany);

/** Inserts jobs, with the trace context that a tracer gives them. */
export const insertFollowed = <
  P extends BatchParts,
  J extends readonly NewJob[],
  T extends EnqueuedJob | readonly EnqueuedJob[],
>(
  parts: P,
  db: PgExecutor,
  jobs: J,
  insert: (parts: P, db: PgExecutor, jobs: J) => Promise<T>,
): Promise<T> =>
  followed(
    parts.follow,
    (context?: TraceContext) => {
      if (context !== undefined) {
        // A context that cannot be stored is an error of the tracer, and the job goes without it.
        const traceContext = toJson(context, parts.maxPayloadBytes).text;
        for (const job of jobs) job.traceContext = traceContext;
      }
      return insert(parts, db, jobs);
    },
    (run) => ({
      type: "enqueue",
      jobs: jobs.map(({ name, queue }) => ({ jobName: name, queue })),
      run,
    }),
  );

async function insertMany(
  parts: BatchParts,
  tx: PgExecutor,
  jobs: readonly NewJob[],
): Promise<readonly Enqueued[]> {
  const { unique, placeOf, conflicts } = findDuplicates(jobs);
  refuseConflicts(jobs, conflicts);
  const insert = () => insertOrFindMany(drizzleExecutor(tx), parts.statements, unique);
  const answers = await (parts.backlogs?.many(tx, unique, insert) ?? insert());
  refuseConflicts(
    jobs,
    placeOf.flatMap((place, index) => (answers[place]?.conflict ? [index] : [])),
  );
  return jobs.map((job, index) => {
    const place = placeOf[index] ?? -1;
    // Without a conflict there is an answer for every place.
    const answer = answers[place] as InsertedJob;
    return report(parts, job, answer, answer.created && unique[place] === job);
  });
}

/** Says that a job's idempotency key belongs to another input. */
export const keyTaken = (name: string | undefined): string =>
  `Job "${name}": its idempotency key belongs to another input`;

function refuseConflicts(jobs: readonly NewJob[], indexes: readonly number[]): void {
  const issues = indexes.map((index) => ({
    path: [index],
    message: keyTaken(jobs[index]?.name),
  }));
  const [first] = issues;
  if (first === undefined) return;
  const more = issues.length > 1 ? `, as for ${issues.length - 1} more` : "";
  throw new QueueError(
    "IDEMPOTENCY_CONFLICT",
    `enqueueMany(), job ${first.path[0]}: ${first.message}${more}. Nothing was inserted.`,
    { issues },
  );
}

/** Tells of an enqueue, and gives its answer. */
export function report(
  { emit }: BatchParts,
  { name, presentName = name, queue, idempotencyKey: key }: NewJob,
  { id, status }: InsertedJob,
  created: boolean,
): Enqueued {
  emit?.({ type: "job.enqueued", jobId: id, jobName: name, queue, created });
  const answer = { id, name: presentName, created, status };
  return key === null ? answer : withKey(answer, key);
}
