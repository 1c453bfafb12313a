import type { Executor } from "../../drizzle/executor.js";
import { activityThere } from "../../queries/activity/activity-there.js";
import { addActivity } from "../../queries/activity/add-activity.js";
import { sumUpActivity } from "../../queries/activity/sum-up-activity.js";
import type { WorkerSetup } from "../context.js";
import type { Duties } from "../duties.js";
import { type Activity, createActivity } from "./activity.js";

/**
 * Creates what counts the jobs of a worker, with its statements. The jobs of a test are not counted.
 *
 * @param connection Gives the one that no claim waits for at the moment.
 */
export function workerActivity(
  { tables, isAlone }: Pick<WorkerSetup, "tables" | "isAlone">,
  duties: Duties,
  connection: () => Executor,
  report: (statement: string, error: unknown, retryInMs: number) => void,
): Activity | undefined {
  if (isAlone) return undefined;
  const isThere = activityThere(tables, ["select", "insert", "update", "delete"]);
  const add = addActivity(tables);
  const sumUp = sumUpActivity(tables);
  return createActivity({
    duties,
    isThere: () => isThere(connection()),
    add: (minuteMs, ended) => add(connection(), minuteMs, ended),
    sumUp: () => sumUp(connection()),
    onError: (error, retryInMs) => report("write activity", error, retryInMs),
  });
}
