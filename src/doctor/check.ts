import type { Admin } from "../admin/admin.js";
import type { Finding } from "../admin/report/finding.js";
import type { Executor, PgExecutor } from "../drizzle/executor.js";
import type { TableNames } from "../tables/table-names.js";

/** The queue that is examined. Its migration has run, and the role may read it. */
export interface Examined {
  readonly db: PgExecutor;
  /** Runs statements through `db`. */
  readonly executor: Executor;
  readonly admin: Admin;
  readonly tables: TableNames;
}

/** A check of `doctor`. It reads its own facts, from a bounded number of rows, and changes nothing. */
export type Check = (queue: Examined) => Promise<readonly Finding[]>;
