/** What the `admin.action` event says about a requeue. */
import type { ActionDetails } from "../../base/action-event.js";
import type { JobChangeRequest } from "../sql/change-jobs.js";
import type { ResolvedRequeueOptions } from "./rule.js";
import type { RequeueChanges, RequeueResult } from "./sql.js";

export const describeRequeue = (
  { fromStart, from }: ResolvedRequeueOptions,
  isCorrection: boolean,
): ActionDetails => ({
  action: isCorrection ? "correct" : "requeue",
  ...(fromStart && { fromStart }),
  ...(from !== undefined && { fromStep: from }),
});

/** Records the jobs that one statement changed, including parents and children. */
export function recordRequeued(
  { changedIds }: JobChangeRequest,
  changeSets: readonly RequeueChanges[],
  written: ReadonlyMap<number, RequeueResult>,
): void {
  const applied = changeSets.filter(({ id }) => written.get(id) === "requeued");
  for (const { id, action } of applied.flatMap(({ jobs }) => jobs))
    if (action !== "check" && action !== "repeat") changedIds?.add(id);
}
