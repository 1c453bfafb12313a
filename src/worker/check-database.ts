import type { Executor } from "../drizzle/executor.js";
import { storeKeyLimits } from "../queries/claim/store-key-limits.js";
import { checkJournal } from "../queries/journal/check-journal.js";
import { checkOrder } from "../queries/ordering/check-order.js";
import { checkMigration } from "../queries/server/check-migration.js";
import { refuseHidden } from "../queries/server/hidden-rows.js";
import { hasOrderRules } from "../registry/order-rules.js";
import type { WorkerSetup } from "./context.js";

/**
 * Errors when a table or column is missing that this worker's jobs and options need, or when
 * row-level security hides all jobs from its role.
 *
 * @returns How many jobs of each limit key may run, by queue, as far as other workers have stored it.
 */
export async function checkDatabase(
  { tables, limits, jobs, settings }: WorkerSetup,
  executor: Executor,
): Promise<Readonly<Record<string, number>>> {
  await refuseHidden(executor, tables, "jobs");
  await checkMigration(executor, tables);
  if (settings.retention.keepsJournal) await checkJournal(executor, tables, "write");
  if (hasOrderRules(jobs)) await checkOrder(tables)(executor, []);
  return storeKeyLimits(tables, limits)(executor);
}
