/** Finds the queue or limit key that an operator has typed. */
import { drizzleExecutor } from "../../db/executor.js";
import { usageError } from "../../errors.js";
import type { LimitTarget } from "../../features/limits/admin.js";
import { countWaitingJobs } from "../../features/limits/state-sql.js";
import type { AdminScope } from "../scope.js";

/**
 * Removes the spaces and quotes that are copied along with a key. A key may really have them, so it
 * stays as it is if jobs are waiting under it.
 */
export async function resolveTypedTarget(
  { db, tables }: AdminScope,
  queue: string,
  typed: string,
): Promise<LimitTarget> {
  if (typed === "") return { queue };
  const trimmed = typed.replaceAll(/^[\s\p{Cf}]+|[\s\p{Cf}]+$/gu, "");
  const limitKey = trimmed.replace(/^["'“‘„](.+)["'”’“]$/s, "$1");
  // A paste that went wrong must not hold every customer.
  if (limitKey === "")
    throw usageError('"Limit key" has only spaces. Type a key, or choose the whole queue.');
  const exact = limitKey === typed ? [] : [{ queue, limitKey: typed }];
  const [waiting] = await countWaitingJobs(drizzleExecutor(db), tables, exact, 1);
  return { queue, limitKey: waiting ? typed : limitKey };
}
