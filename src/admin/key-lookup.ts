import { checkInteger, refuseUnknownOptions } from "../base/options.js";
import type { PgExecutor } from "../db/executor.js";
import type { TableNames } from "../db/table-names.js";
import type { JobNames } from "../define/earlier-names.js";
import { type StoredJob, type StoredJobDetails } from "../row/read.js";
import {
  type ByIdempotencyKey,
  type ByOrderingKey,
  byIdempotencyKey,
  byOrderingKey,
  executorOf,
  USUAL_STATES,
} from "./arguments.js";
import type { NamedFilter } from "./job-pages.js";
import { findByKey } from "./sql/find-by-key.js";
import { getJob } from "./sql/stored-job.js";

/** The functions of `Admin` that find jobs by their keys. */
export interface KeyLookup<N extends string> {
  /**
   * Reads the job that has an idempotency key, in whatever state. Undefined if there is none, or if
   * its row was deleted: then the key may still be taken.
   *
   * @throws {QueueError} `INVALID_OPTION` when name or key is missing.
   * @example
   * const job = await admin.findJob(db, { name: "report", idempotencyKey: reportId });
   */
  readonly findJob: (
    db: PgExecutor,
    key: ByIdempotencyKey & NamedFilter<N>,
  ) => Promise<StoredJobDetails | undefined>;

  /**
   * Lists the jobs of an ordering key, the oldest first: those that are queued, running or failed,
   * unless you name a `status`.
   *
   * @throws {QueueError} `INVALID_OPTION` when an option is missing, unknown or out of its range.
   * @example
   * const ofUser = await admin.findJobs(db, { queue: "default", orderingKey: userId });
   */
  readonly findJobs: (
    db: PgExecutor,
    key: ByOrderingKey,
    page?: {
      /** How many jobs at most: 1 to 1,000. @default 100 */
      readonly limit?: number | undefined;
      /** The id of the last job of the page before. @default the first page */
      readonly afterId?: number | undefined;
    },
  ) => Promise<readonly StoredJob[]>;
}

/** Makes them for a set of tables. */
export function createKeyLookup(tables: TableNames, jobs: JobNames): KeyLookup<string> {
  const find = findByKey(tables);
  return {
    async findJob(db, key) {
      const request = byIdempotencyKey("findJob()", key, jobs);
      const executor = executorOf("findJob", db);
      // Several names of the job may have the key. Then the latest job is meant.
      const id = (await find.ids(executor, request, false)).ids.at(-1);
      return id === undefined ? undefined : getJob(executor, tables, id);
    },
    async findJobs(db, key, page = {}) {
      const request = byOrderingKey("findJobs()", key, USUAL_STATES.findJobs);
      refuseUnknownOptions("findJobs()", page, ["limit", "afterId"]);
      const { limit = 100, afterId = 0 } = page;
      checkInteger("findJobs(): limit", limit, 1, 1_000);
      checkInteger("findJobs(): afterId", afterId, 0, Number.MAX_SAFE_INTEGER);
      return find.jobs(executorOf("findJobs", db), request, { limit, afterId });
    },
  };
}
