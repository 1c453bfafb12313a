/** Adds the `admin.action` event to the methods that control queues, jobs, limits and schedules. */

import type { ActionDetails } from "../../base/action-event.js";
import { isObject } from "../../base/options.js";
import type { PgExecutor } from "../../db/executor.js";
import type { KeyInput } from "../../define/job-definition.js";
import { parseRequiredKey } from "../../enqueue/options.js";
import type { OfTenant } from "../../feature-admin/arguments.js";
import { type ActionReporter, reportAction } from "../../feature-admin/report-action.js";
import type { LimitTarget } from "../../features/limits/admin.js";
import type { QueueAdmin } from "../admin.js";

type Controls = Pick<
  QueueAdmin,
  | `${"pause" | "resume"}${"Queue" | "Jobs" | "Schedule" | "UserSchedule"}`
  | "removeSchedule"
  | "removeUserSchedule"
  | "setLimit"
  | "setThrottle"
  | "clearThrottle"
>;

type Target = string | LimitTarget | (OfTenant & { readonly name: string; readonly key: KeyInput });

const UNCHANGED_RESULTS: readonly unknown[] = [false, "unchanged", "missing"];

export function reportControls(reporter: ActionReporter, controls: Controls): Controls {
  const report =
    <T extends Target, A extends unknown[], R>(
      action: ActionDetails["action"],
      method: (db: PgExecutor, target: T, ...rest: A) => Promise<R>,
    ): typeof method =>
    (db, target, ...rest) => {
      const describe = (): ActionDetails => ({ action, ...describeTarget(target) });
      return reportAction(reporter, db, describe, async (changes) => {
        const result = await method(db, target, ...rest);
        changes.hasOthers = !UNCHANGED_RESULTS.includes(
          isObject(result) ? result["result"] : result,
        );
        return result;
      });
    };
  return {
    pauseQueue: report("pauseQueue", controls.pauseQueue),
    resumeQueue: report("resumeQueue", controls.resumeQueue),
    pauseJobs: report("pauseJobs", controls.pauseJobs),
    resumeJobs: report("resumeJobs", controls.resumeJobs),
    pauseSchedule: report("pauseSchedule", controls.pauseSchedule),
    resumeSchedule: report("resumeSchedule", controls.resumeSchedule),
    pauseUserSchedule: report("pauseSchedule", controls.pauseUserSchedule),
    resumeUserSchedule: report("resumeSchedule", controls.resumeUserSchedule),
    removeSchedule: report("removeSchedule", controls.removeSchedule),
    removeUserSchedule: report("removeSchedule", controls.removeUserSchedule),
    setThrottle: report("setThrottle", controls.setThrottle),
    clearThrottle: report("clearThrottle", controls.clearThrottle),
    setLimit: (db, target, limit) =>
      report(limit === null ? "resetLimit" : "setLimit", controls.setLimit)(db, target, limit),
  };
}

function describeTarget(target: Target): Omit<ActionDetails, "action"> {
  if (typeof target === "string") return { target };
  const [name, key, tenant] =
    "name" in target ? [target.name, target.key, target.tenant] : [target.queue, target.limitKey];
  return {
    target: name,
    ...(key !== undefined && { key: parseRequiredKey("key", key) }),
    ...(tenant != null && { tenant: String(tenant) }),
  };
}
