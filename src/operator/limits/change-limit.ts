/** Changes the limit of a queue or limit key that an operator has named. */
import { drizzleExecutor } from "../../db/executor.js";
import type { LimitOverride } from "../../define/queue-limits.js";
import { usageError } from "../../errors.js";
import type { LimitTarget } from "../../features/limits/admin.js";
import type { StoredOverride } from "../../features/limits/overrides-sql.js";
import { countWaitingJobs } from "../../features/limits/state-sql.js";
import type { AdminScope } from "../scope.js";

/**
 * Replaces an override in the scope's transaction, and returns the previous one.
 *
 * @param replace Returns the new override, or null to remove it.
 */
export async function replaceOverride(
  { admin, db }: AdminScope,
  target: LimitTarget,
  replace: (previous: StoredOverride | undefined) => Promise<LimitOverride | null>,
): Promise<{ readonly isChanged: boolean; readonly previous: StoredOverride | undefined }> {
  // A queue's own override is listed before those of its keys.
  const [first] = await admin.listOverrides(db, { ...target, limit: 1 });
  const previous = first?.limitKey === (target.limitKey ?? null) ? first : undefined;
  return { isChanged: await admin.setLimit(db, target, await replace(previous)), previous };
}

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
    throw usageError('"Limit key" has only spaces. Type a key, or clear it for the whole queue.');
  const exact = limitKey === typed ? [] : [{ queue, limitKey: typed }];
  const [waiting] = await countWaitingJobs(drizzleExecutor(db), tables, exact, 1);
  return { queue, limitKey: waiting ? typed : limitKey };
}
