/** The commands that list schedules and user schedules. */

import type { StoredSchedule, StoredUserSchedule } from "../../admin/index.js";
import { formatRelativeTime, formatTime } from "../../feature-admin/format.js";
import { getLastOccurrence, isOverdue } from "../../features/schedules/admin.js";
import { describeZoneAndBounds } from "../../features/schedules/timing.js";
import { defineCommand, parseIntegerOption, stringOption } from "../command.js";
import { widen } from "../terminal/output.js";
import { formatTable } from "../terminal/table.js";

const formatPattern = (schedule: StoredSchedule | StoredUserSchedule): string =>
  schedule.cron ? `${schedule.cron} ${describeZoneAndBounds(schedule)}`.trim() : "";

export const schedules = defineCommand({
  usage: "",
  about: `List the schedules registered by a scheduler, with their patterns and due times.
If an unpaused schedule is long overdue, no scheduler is running or it was removed from the code.`,
  options: {},
  examples: ["schedules"],
  async run({ open }) {
    const { admin, readTransaction } = await open();
    const { all, now } = await readTransaction(async (tx, session) => ({
      ...session,
      all: await admin.listSchedules(tx),
    }));
    const last = (schedule: StoredSchedule): string => {
      const dueAt = getLastOccurrence(schedule);
      return dueAt ? formatTime(dueAt, now) : "";
    };
    const next = ({ pausedAt, nextDueAt, endAt }: StoredSchedule): string => {
      if (pausedAt !== null) return `paused since ${formatTime(pausedAt, now)}`;
      const mark = isOverdue({ pausedAt, nextDueAt }, now) ? "overdue: " : "";
      if (nextDueAt !== null) return mark + formatTime(nextDueAt, now);
      // The time is also null after a resume, until a scheduler computes it.
      return endAt !== undefined && endAt <= now ? "never" : "";
    };
    return {
      data: { schedules: all },
      text: (output) =>
        all.length === 0
          ? "No schedules have been registered by a scheduler yet."
          : formatTable(widen(output, 120), all, [
              { header: "name", value: ({ name }) => name, mayShrink: true },
              { header: "cron", value: formatPattern },
              { header: "next due", value: next, mayShrink: true },
              { header: "last due", value: last, mayShrink: true },
              { header: "last job", value: ({ lastJobId }) => String(lastJobId ?? "") },
            ]),
    };
  },
});

export const userSchedules = defineCommand({
  usage: "",
  about: "List the schedules created with queue.schedule(), ordered by job name and key.",
  options: {
    name: stringOption("name", "Filter by job name"),
    key: stringOption("key", "Filter by schedule key, whichever tenant it belongs to"),
    tenant: stringOption("id", "Filter by tenant"),
    stuck: {
      type: "boolean",
      about: "Show only schedules that are failing or more than 10 minutes overdue",
    },
    limit: stringOption("n", "Maximum number of schedules, 1 to 1000 (default: 50)"),
  },
  examples: ["user-schedules --key ada", "user-schedules --stuck"],
  async run({ options, open }) {
    const { name, key, tenant, stuck } = options;
    const owner = {
      ...(key !== undefined && { key }),
      ...(tenant === undefined ? { anyTenant: true } : { tenant }),
    };
    const limit = parseIntegerOption("--limit", options.limit) ?? 50;
    const { admin, readTransaction } = await open();
    const { found, now } = await readTransaction(async (tx, session) => ({
      found: await admin.listUserSchedules(tx, { name, ...owner, stuck, limit }),
      now: session.now,
    }));
    const next = ({ nextDueAt, pausedAt }: StoredUserSchedule): string => {
      if (pausedAt) return `paused ${formatRelativeTime(pausedAt, now)}`;
      return nextDueAt === null ? "never" : formatRelativeTime(nextDueAt, now);
    };
    const more = found.length === limit ? "\n\nThere may be more. Raise --limit to see them." : "";
    return {
      data: { userSchedules: found },
      text: (output) =>
        found.length === 0
          ? "No user schedules found."
          : formatTable(output, found, [
              { header: "id", value: (row) => String(row.id) },
              { header: "name", value: (row) => row.name, mayShrink: true },
              { header: "key", value: (row) => row.key, mayShrink: true },
              { header: "cron", value: formatPattern, mayShrink: true },
              { header: "next due", value: next },
              { header: "last job", value: (row) => String(row.lastJobId ?? "") },
              { header: "error", value: (row) => row.lastError ?? "", mayShrink: true },
            ]) + more,
    };
  },
});
