/** The `run-schedule` command. */
import { assembleAdmin } from "../../admin/create-admin.js";
import { SCHEDULE_RUN_MESSAGES } from "../../operator/text/schedule-run.js";
import { withAuditLog } from "../audit-log.js";
import { BUNDLE_OPTION, type Command, defineCommand, UsageError } from "../command.js";
import {
  describeMissingSchedule,
  parseUserScheduleKey,
  USER_SCHEDULE_OPTIONS,
} from "../options/schedule-options.js";
import { loadApp } from "../project/load-app.js";
import { findWorkerModule } from "../project/settings.js";
import { toPrintable } from "../terminal/output.js";

export const runSchedule: Command = defineCommand({
  usage: "<schedule> [<file>]",
  about: `Enqueue a schedule's job now, even if it is paused. Its next due time does not change.
The job is built by the file that exports your worker. The default is the file that init wrote.`,
  options: { ...USER_SCHEDULE_OPTIONS, ...BUNDLE_OPTION },
  examples: ["run-schedule nightly", "run-schedule digest src/worker.ts --key ada"],
  async run(context) {
    const [name, ...files] = context.args;
    if (name === undefined)
      throw new UsageError("Specify a schedule. Example: drizzle-queue run-schedule nightly");
    const user = parseUserScheduleKey(context.options);
    const file = findWorkerModule(`run-schedule ${name}`, files);
    const { queue, schedules = {} } = await loadApp([file], context);
    const { db } = await context.open();
    if (user === undefined && !Object.hasOwn(schedules, name))
      throw new UsageError(
        `${file} has no schedule "${name}". Name the file whose worker has it, or add --key for a user schedule.`,
      );
    const admin = assembleAdmin(withAuditLog(queue));
    const result = await (user === undefined
      ? admin.runSchedule(db, name, { schedules })
      : admin.runUserSchedule(db, { name, ...user }));
    const { outcome } = result;
    const message =
      outcome === "missing" ? describeMissingSchedule(user) : SCHEDULE_RUN_MESSAGES[outcome];
    const text = "jobId" in result ? message.replace("<job>", `job ${result.jobId}`) : message;
    return {
      data: { name, ...result },
      text: () => toPrintable(`${name}: ${text}`),
      isFailure: !["enqueued", "debounced"].includes(outcome),
    };
  },
});
