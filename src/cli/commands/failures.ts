/** The `failures` command, which groups failed or retrying jobs by error. */

import type { FailureGroup } from "../../admin/counts/failures-sql.js";
import { formatRelativeTime } from "../../feature-admin/format.js";
import type { RetryGroup } from "../../operator/diagnosis/survey-waiting-sql.js";
import { parseTimeFilters } from "../../operator/input/time-filters.js";
import { type GroupRequest, readErrorGroups } from "../../operator/lists/error-groups.js";
import { parseIntegerOption, stringOption } from "../command.js";
import { timeRangeOptions } from "../options/job-options.js";
import { defineFilterCommand, formatTimeOptions } from "../options/time-options.js";
import { formatOmittedGroups } from "../terminal/omitted-groups.js";
import { joinParagraphs, type Terminal, widen } from "../terminal/output.js";
import { formatTable } from "../terminal/table.js";

type Group = FailureGroup | Omit<RetryGroup, "tenants">;

export const failures = defineFilterCommand({
  usage: "",
  about: `Group failed jobs by error, most recent first. Errors are grouped together if they differ only
in words that contain a digit, a slash or an "@", such as ids, timestamps and paths, unless that
word is an HTTP status. A name or a quoted text is ignored too, once it has had ten values.
Shows the largest and the latest groups, or with --json only the latest.
Without --limit or --offset, shows only a few of a job name's many small groups.
Pass a group's id to "jobs --error" to list its jobs, or to "requeue --error" to requeue them.`,
  options: {
    name: stringOption("name", "Filter by job name"),
    queue: stringOption("queue", "Filter by queue"),
    ...timeRangeOptions("failed"),
    retrying: { type: "boolean", about: "Group retrying jobs, largest first. Times are due times" },
    limit: stringOption("n", "Maximum number of groups, 1 to 1000 (default: 20)"),
    offset: stringOption("n", "Skip this many groups"),
  },
  examples: ["failures", "failures --retrying", "requeue --error 3b1f09c2d4e5a687"],
  async run({ options, open, target: { tables } }) {
    const { name, queue, retrying } = options;
    const filter = { name, queue, retrying, ...parseTimeFilters(options) };
    const limit = parseIntegerOption("--limit", options.limit);
    const offset = parseIntegerOption("--offset", options.offset);
    const page: GroupRequest = {
      groupOrder: "json" in options ? "latest" : "both",
      groupOffset: offset ?? ((limit ?? name) === undefined ? null : 0),
      limit,
      scanLimit: 1_000_000,
      withTenants: false,
    };
    const { admin, jobs, readTransaction } = await open();
    return readTransaction(async (db, { now }) => {
      const found = await readErrorGroups({ admin, db, tables, appQueue: { jobs } }, filter, page);
      const { groups, isAtLeast, omitted } = found;
      const count = "count" in found ? found.count : found.groupCount;
      const listed = groups.map(({ tenants: _tenants, ...group }) => group);
      const data = { groups: listed, count, isAtLeast, omitted };
      const next = (offset ?? 0) + groups.length;
      const advice = `Groups not shown: ${count - next}${isAtLeast ? " or more" : ""}. For the next page, add ${formatTimeOptions(options)}--offset ${next}`;
      const state = retrying ? "retrying" : "failed";
      const none = count > 0 ? "No more errors found." : `No ${state} jobs found.`;
      const text = (output: Terminal): string =>
        joinParagraphs([
          groups.length === 0 ? none : formatGroups(output, listed, now),
          formatOmittedGroups(omitted, advice),
        ]);
      return { data, text };
    });
  },
});

function formatGroups(output: Terminal, groups: readonly Group[], now: Date): string {
  const getTime = (group: Group): Date =>
    "of" in group ? group.latest.finishedAt : group.nextDueAt;
  const formatNames = (group: Group): string =>
    "of" in group ? [...new Set(group.of.map(({ name }) => name))].join(", ") : group.name;
  return formatTable(widen(output, 120), groups, [
    { header: "error", value: ({ error }) => error },
    { header: "jobs", value: ({ jobs }) => jobs },
    {
      header: groups.some((group) => "of" in group) ? "last" : "next",
      value: (group) => formatRelativeTime(getTime(group), now),
    },
    { header: "names", value: formatNames, mayShrink: true },
    { header: "latest message", value: ({ latest }) => latest.lastError, mayShrink: true },
  ]);
}
