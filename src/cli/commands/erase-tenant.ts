/** The `erase-tenant` command. */
import process from "node:process";
import {
  type EraseProgress,
  type EraseReport,
  eraseTenant as erase,
} from "../../admin/delete/erase-tenant.js";
import { formatList } from "../../feature-admin/format.js";
import { withAuditLog } from "../audit-log.js";
import { defineCommand, UsageError } from "../command.js";
import { confirmDeletion } from "../terminal/confirm.js";
import { joinParagraphs, type Terminal, toPrintable } from "../terminal/output.js";
import { formatTable } from "../terminal/table.js";

export const eraseTenant = defineCommand({
  usage: "<tenant>",
  about: `Permanently delete a tenant's jobs, steps, output, journal entries, idempotency keys, results,
messages and user schedules. The limit key that equals the tenant is reset in the queues in
which only the tenant's jobs have it.
Running jobs are reported and left to run. Repeat the command until it exits with 0.
Untagged jobs whose context mentions the tenant are only reported: use admin.eraseTenant().`,
  options: {
    "dry-run": { type: "boolean", about: "Only count the rows that would be erased" },
    yes: { type: "boolean", about: "Do not ask for confirmation. Required outside a terminal" },
  },
  examples: ["erase-tenant acme --dry-run", "erase-tenant acme --yes"],
  async run({ args, options, target, open }) {
    const [tenant] = args;
    if (!tenant || args.length > 1)
      throw new UsageError(
        "erase-tenant requires one tenant. Example: drizzle-queue erase-tenant acme --dry-run",
      );
    const dryRun = options["dry-run"] === true;
    // Connecting names the target, which the operator must see before the prompt.
    const { db } = await open();
    if (!dryRun && !options.yes)
      await confirmDeletion(`all data of tenant "${toPrintable(tenant)}"`);
    // A script may parse stdout and stderr together.
    const isQuiet = target.options.isJson === true && !process.stderr.isTTY;
    const onProgress = isQuiet ? undefined : showProgress();
    const queue = { ...withAuditLog({ tables: target.tables, jobs: {} }), onProgress };
    const report = await erase(queue, db, tenant, { dryRun });
    return {
      data: { tenant, dryRun, ...report },
      text: (output) => formatReport(output, report, dryRun),
      isFailure: !dryRun && !report.isComplete,
    };
  },
});

const PROGRESS_INTERVAL_MS = 2_000;

function showProgress(): EraseProgress {
  let shownAtMs = performance.now();
  return (scan, rows) => {
    if (performance.now() - shownAtMs < PROGRESS_INTERVAL_MS) return;
    shownAtMs = performance.now();
    const what = scan.replaceAll("_", " ");
    process.stderr.write(`Looking for ${what}: ${rows.toLocaleString("en")} rows read…\n`);
  };
}

const MAX_LISTED_JOBS = 20;
const REPEAT_HINT = "Jobs are running, locked or still being enqueued. Run this command again.";
const AMBIGUOUS_HINT =
  "Call admin.eraseTenant() in your app, which can distinguish the tenant's jobs from shared ones.";

function formatReport(
  output: Terminal,
  { rows, running, ambiguous, isComplete }: EraseReport,
  dryRun: boolean,
): string {
  const counts = Object.entries(rows).filter(([, count]) => count > 0);
  if (isComplete && counts.length === 0) return "No data found for this tenant.";
  const result = isComplete
    ? "The tenant is erased."
    : `Some data remains. ${ambiguous.length > 0 ? AMBIGUOUS_HINT : REPEAT_HINT}`;
  return joinParagraphs([
    counts.length > 0 &&
      formatTable(output, counts, [
        { header: "table", value: ([table]) => table },
        { header: "rows", value: ([, count]) => count.toLocaleString("en") },
      ]),
    running.length > 0 &&
      `Running jobs: ${formatList(running.map(String), MAX_LISTED_JOBS)}. Cancel them, or let them finish.`,
    ambiguous.length > 0 &&
      `Untagged jobs whose context mentions the tenant: ${formatList(ambiguous.map(String), MAX_LISTED_JOBS)}.`,
    dryRun ? "Dry run: nothing was changed." : result,
  ]);
}
