import { databaseOf } from "../../drizzle/database-use.js";
import { destinationOf } from "../../drizzle/destination.js";
import { drizzleExecutor, type PgExecutor } from "../../drizzle/executor.js";
import { QueueError } from "../../errors.js";
import type { QueueEvent } from "../../instrumentation/instrumentation.js";
import type { InsertedJob } from "../../queries/enqueue/enqueue-parts.js";
import { type CheckedBacklog, insertIfRoom } from "../../queries/enqueue/insert-if-room.js";
import type { BacklogLimit, QueueLimits } from "../../registry/queue-limits.js";
import type { NewJob } from "../../row/insert.js";
import type { TableNames } from "../../tables/table-names.js";
import { type EnqueueStatements, insertOrFindMany } from "../insert-or-find.js";
import {
  type BacklogEstimate,
  createBacklogEstimate,
  MEASUREMENT_HOLDS_MS,
  type Reservation,
  sizeOf,
} from "./backlog-estimate.js";

type Answers = readonly (InsertedJob | undefined)[];

/** Holds enqueues to the limits of their backlogs. Its functions await nothing before their statement is sent. */
export interface BacklogGuard {
  /**
   * Inserts jobs: by `insert` if there is known to be room, otherwise by a statement that checks.
   *
   * @throws {QueueError} `BACKLOG_FULL` when there is no room for one of them. Then nothing was written.
   */
  many(db: PgExecutor, jobs: readonly NewJob[], insert: () => Promise<Answers>): Promise<Answers>;
  /** The same for one job. */
  one(db: PgExecutor, job: NewJob, insert: () => Promise<InsertedJob>): Promise<InsertedJob>;
  /** @throws {QueueError} `INVALID_OPTION` when the job may have to be refused: the answer to a batch goes to the app alone. */
  checkInBatch(job: NewJob): void;
}

/** What the guard needs. */
export interface BacklogGuardParts {
  readonly limits: QueueLimits;
  readonly statements: EnqueueStatements;
  readonly tables: TableNames;
  readonly emit: ((event: QueueEvent) => void) | undefined;
}

/** A queue with a limit, in one database. */
interface Watched {
  readonly queue: string;
  readonly limit: BacklogLimit;
  readonly estimate: BacklogEstimate;
  reportedAtMs: number;
}

/** The part of an enqueue that goes into one such queue. */
interface Share extends Reservation {
  readonly watched: Watched;
}

/** @throws {QueueError} `INVALID_OPTION` when a limit only reports, and nobody listens. */
export function createBacklogGuard(parts: BacklogGuardParts): BacklogGuard {
  const { limits, statements, emit } = parts;
  if (emit === undefined) refuseUnheardReports(limits);
  const insertChecked = insertIfRoom(parts.tables);
  const databases = new WeakMap<object, readonly Watched[]>();

  function reserve(db: PgExecutor, jobs: readonly NewJob[]): readonly Share[] {
    const destination = destinationOf(db);
    const database = destination ?? databaseOf(db);
    const all = databases.get(database) ?? watch(limits);
    databases.set(database, all);
    return all.flatMap((watched) => {
      const own = jobs.filter(({ queue }) => queue === watched.queue);
      if (own.length === 0) return [];
      // If the app's code picks the database, no earlier measurement is known to be of this one.
      const estimate = destination ? watched.estimate : createBacklogEstimate(watched.limit);
      return [{ watched, ...estimate.begin(sizeOf(own)) }];
    });
  }

  async function insertOrRefuse(
    db: PgExecutor,
    jobs: readonly NewJob[],
    shares: readonly Share[],
  ): Promise<Answers> {
    const executor = drizzleExecutor(db);
    const checks = shares.map(({ watched: { queue, limit }, check }) => ({
      queue,
      maxJobs: limit.jobs,
      maxBytes: limit.bytes,
      refuses: limit.whenFull === "refuse",
      known: typeof check === "object" ? check : undefined,
    }));
    const { answers, backlogs } = await insertChecked(executor, jobs, checks);
    const refusals = shares.map((share, place) => learn(share, backlogs[place] as CheckedBacklog));
    const refusal = refusals.find((error) => error !== undefined);
    if (refusal !== undefined) throw refusal;
    return insertOrFindMany(executor, statements, jobs, answers);
  }

  /** Notes and reports what a statement has found. Returns the error if it has refused. */
  function learn(
    { watched, check, measured }: Share,
    backlog: CheckedBacklog,
  ): QueueError | undefined {
    if (check === "measure") measured(backlog);
    if (!backlog.isFull) return undefined;
    const { queue, limit } = watched;
    const isRefused = limit.whenFull === "refuse";
    if (Math.abs(Date.now() - watched.reportedAtMs) >= MEASUREMENT_HOLDS_MS) {
      watched.reportedAtMs = Date.now();
      const bytes = limit.bytes === undefined ? null : backlog.bytes;
      emit?.({ type: "backlog.full", queue, jobs: backlog.jobs, bytes, isRefused });
    }
    return isRefused ? backlogFull(watched, backlog) : undefined;
  }

  const many: BacklogGuard["many"] = async (db, jobs, insert) => {
    const shares = reserve(db, jobs);
    const inDoubt = shares.filter(({ check }) => check !== "none");
    let answers: Answers = [];
    try {
      answers = await (inDoubt.length === 0 ? insert() : insertOrRefuse(db, jobs, inDoubt));
      return answers;
    } finally {
      for (const share of shares) end(share, jobs, answers);
    }
  };

  return {
    many,
    // One job is always answered, be it by a conflict.
    one: async (db, job, insert) =>
      (await many(db, [job], async () => [await insert()]))[0] as InsertedJob,
    checkInBatch({ name, queue }) {
      if (limits[queue]?.waiting?.whenFull !== "refuse") return;
      throw new QueueError(
        "INVALID_OPTION",
        `enqueueInBatch(): job "${name}" goes into queue "${queue}", whose backlog has a limit. Call enqueueNow(db, …) beside the batch.`,
      );
    },
  };
}

const watch = (limits: QueueLimits): readonly Watched[] =>
  Object.entries(limits).flatMap(([queue, { waiting: limit }]) =>
    limit
      ? [{ queue, limit, estimate: createBacklogEstimate(limit), reportedAtMs: -Infinity }]
      : [],
  );

function end(share: Share, jobs: readonly NewJob[], answers: Answers): void {
  const added = jobs.filter(
    ({ queue }, place) => queue === share.watched.queue && answers[place]?.created,
  );
  const highestId = answers.reduce((highest, answer) => Math.max(highest, answer?.id ?? 0), 0);
  share.end(sizeOf(added), highestId);
}

function refuseUnheardReports(limits: QueueLimits): void {
  for (const [queue, { waiting }] of Object.entries(limits))
    if (waiting?.whenFull === "report")
      throw new QueueError(
        "INVALID_OPTION",
        `createQueue(): limits.${queue}.waiting only reports, and nobody listens. Add instrumentation, such as logEvents(console).`,
      );
}

function backlogFull({ queue, limit }: Watched, backlog: CheckedBacklog): QueueError {
  const figures = (["jobs", "bytes"] as const).flatMap((unit) =>
    limit[unit] === undefined ? [] : [`${backlog[unit]} of ${limit[unit]} ${unit}`],
  );
  return new QueueError(
    "BACKLOG_FULL",
    `Queue "${queue}" has no room for this enqueue: ${figures.join(" and ")} are taken. Nothing was written. Try again when workers have caught up, or raise limits.${queue}.waiting.`,
  );
}
