/** Input and result types of the health checks that `drizzle-queue doctor` runs. */
import type { Executor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";

/**
 * The severity of a finding:
 *
 * - `error`: jobs are not running, will soon stop, or can be lost.
 * - `warning`: many jobs fail or run late, performance is degrading, or untrusted roles have
 *   access.
 * - `hint`: the condition may be intentional.
 */
export type FindingLevel = "error" | "warning" | "hint";

/** Identifies a `doctor` check. docs/reference/cli.md describes each check. */
export type DoctorCheckName =
  | "tables"
  | "citus"
  | "indexes"
  | "sequences"
  | "row_security"
  | "exposed"
  | "standby"
  | "sql_functions"
  | "workers"
  | "lost_jobs"
  | "payloads"
  | "failures"
  | "problems"
  | "held_keys"
  | "backlog"
  | "old_rows"
  | "pruning"
  | "paused_queues"
  | "holds"
  | "schedules"
  | "autovacuum"
  | "open_transaction"
  | "dead_rows"
  | "hot_updates"
  | "storage_settings"
  | "read_only"
  | "encoding"
  | "connections"
  | "notifications"
  | "pooler"
  | "statement_timeout"
  | "isolation_level"
  | "privileges";

/** A problem that `doctor` found in an installation, and its remedy. */
export interface Finding {
  readonly level: FindingLevel;
  readonly check: DoctorCheckName;
  readonly fact: string;
  readonly remedy: string;
}

/**
 * Database access for a `doctor` check, which may assume that the tables exist and are readable.
 */
export interface DoctorContext {
  readonly executor: Executor;
  readonly tables: TableNames;
}

/** A `doctor` check. It must be read-only and scan a bounded number of rows. */
export type DoctorCheck = (queue: DoctorContext) => Promise<readonly Finding[]>;
