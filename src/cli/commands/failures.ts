/** The `failures` command, which groups failed jobs by error. */
import type { FailureGroup } from "../../admin/index.js";
import { formatRelativeTime } from "../../admin-shared/format.js";
import { parseTimeFilters } from "../../admin-shared/time-filters.js";
import { parseIntegerOption, stringOption } from "../command.js";
import { timeRangeOptions } from "../options/job-options.js";
import { defineFilterCommand } from "../options/time-options.js";
import { formatTable, joinParagraphs, type Terminal, widen } from "../terminal/output.js";

const MAX_SCANNED_FAILURES = 1_000_000;

export const failures = defineFilterCommand({
  usage: "",
  about: `Group failed jobs by error, most recent first. Errors are grouped together if they differ only
in words that contain a digit, a slash or an "@", such as ids, timestamps and paths.
Pass a group's id to "jobs --error" to list its jobs, or to "requeue --error" to requeue them.`,
  options: {
    name: stringOption("name", "Filter by job name"),
    queue: stringOption("queue", "Filter by queue"),
    ...timeRangeOptions("failed"),
    limit: stringOption("n", "Maximum number of groups, 1 to 1000 (default: 20)"),
  },
  examples: ["failures", "requeue --error 3b1f09c2d4e5a687"],
  async run({ options, open }) {
    const filter = { name: options.name, queue: options.queue, ...parseTimeFilters(options) };
    const limit = parseIntegerOption("--limit", options.limit);
    const { admin, readTransaction } = await open();
    const { found, now } = await readTransaction(async (tx, session) => ({
      found: await admin.listFailures(tx, { ...filter, limit, scanLimit: MAX_SCANNED_FAILURES }),
      now: session.now,
    }));
    const { groups, count, isAtLeast } = found;
    const omitted = count - groups.length;
    if (groups.length === 0) return { data: found, text: () => "No failed jobs found." };
    const text = (output: Terminal): string =>
      joinParagraphs([
        formatTable(widen(output, 120), groups, [
          { header: "error", value: ({ error }) => error },
          { header: "jobs", value: ({ jobs }) => jobs },
          { header: "last", value: ({ latest }) => formatRelativeTime(latest.finishedAt, now) },
          { header: "names", value: formatJobNames, mayShrink: true },
          { header: "latest message", value: ({ latest }) => latest.lastError, mayShrink: true },
        ]),
        omitted > 0 &&
          `Groups not shown: ${omitted}${isAtLeast ? " or more" : ""}. Raise --limit to see them.`,
      ]);
    return { data: found, text };
  },
});

const formatJobNames = ({ of }: FailureGroup): string =>
  [...new Set(of.map(({ name }) => name))].join(", ");
