import type { Executor } from "../drizzle/executor.js";
import { checkJournal } from "../queries/journal/check-journal.js";
import { checkOrder } from "../queries/ordering/check-order.js";
import { checkMigration } from "../queries/server/check-migration.js";
import { refuseHidden } from "../queries/server/hidden-rows.js";
import { hasOrderRules } from "../registry/order-rules.js";
import type { WorkerSetup } from "./context.js";

/**
 * Errors when a table or column is missing that this worker's jobs and options need, or when
 * row-level security hides all jobs from its role.
 */
export async function checkDatabase(
  { tables, jobs, settings }: WorkerSetup,
  executor: Executor,
): Promise<void> {
  await refuseHidden(executor, tables, "jobs");
  await checkMigration(executor, tables);
  if (settings.retention.keepsJournal) await checkJournal(executor, tables, "write");
  if (hasOrderRules(jobs)) await checkOrder(tables)(executor, []);
}
