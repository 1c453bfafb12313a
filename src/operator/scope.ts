/** What the dashboard and the command line pass to the functions that run their statements. */

import type { QueueAdmin } from "../admin/admin.js";
import type { PgExecutor } from "../db/executor.js";
import type { TableNames } from "../db/table-names.js";

export interface AdminScope {
  readonly admin: QueueAdmin;
  /** The database, or the transaction of a command or a form. */
  readonly db: PgExecutor;
  readonly tables: TableNames;
}
