/** The activity of a period, beside that of the days before it. */
import { toExecutor } from "../../feature-admin/arguments.js";
import type { ActivityPeriod, JobActivity } from "../../features/activity/admin.js";
import { readEarlierDays, readLiveActivity } from "../../features/activity/live.js";
import type { AdminScope } from "../scope.js";

export interface ActivityReport {
  readonly activity: readonly JobActivity[];
  /** The whole days before the period. Nothing is kept from before a week. */
  readonly earlier: readonly JobActivity[];
}

/** @param mergedNames The names of one job to add up, which is then compared with nothing. */
export async function readActivityReport(
  { db, tables }: AdminScope,
  period: ActivityPeriod,
  mergedNames?: readonly string[],
): Promise<ActivityReport> {
  const executor = toExecutor("activity", db);
  const activity = await readLiveActivity(executor, tables, period, mergedNames);
  const start = period !== "week" && !mergedNames && activity[0]?.slices[0]?.at;
  return { activity, earlier: start ? await readEarlierDays(executor, tables, start) : [] };
}
