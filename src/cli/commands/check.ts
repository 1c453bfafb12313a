/** The `check` command, which imports the app's modules and runs `checkJobs` on them. */
import { findUnservedQueues } from "../../admin/check/check-jobs.js";
import {
  type CheckedName,
  type CheckedWaits,
  checkJobs,
  type JobsCheck,
} from "../../admin/index.js";
import { BUNDLE_OPTION, defineCommand, stringOption } from "../command.js";
import { loadApp } from "../project/load-app.js";
import { findWorkerModule } from "../project/settings.js";
import { joinParagraphs, type Terminal, toPrintable, wrapText } from "../terminal/output.js";
import { formatTable } from "../terminal/table.js";

export const check = defineCommand({
  usage: "[<file> …]",
  about: `Check all queued and running jobs against your new code before you deploy it. Reports invalid
payloads, missing handlers, waits for undeclared messages, and queues that no worker would serve,
and exits with code 1 if it finds any. User schedules are checked too.

One of the files must export your queue or your worker. The default is the file that init wrote.
If none exports a worker or "handlers", every defined job is assumed to have a handler. The
command is read-only and never prints payload values.`,
  options: {
    queue: stringOption("queue", "Check only the jobs in this queue"),
    served: stringOption("a,b", "Additional queues that workers serve but no job definition uses"),
    ...BUNDLE_OPTION,
  },
  examples: ["check", "check src/queue.ts", "check dist/queue.js dist/handlers.js --json"],
  async run(context) {
    const { args, options, open } = context;
    const files = args.length > 0 ? args : [findWorkerModule("check", args)];
    const queues = options.queue === undefined ? undefined : [options.queue];
    const served = options.served?.split(",").map((queue) => queue.trim());
    const { schedules: _, ...app } = await loadApp(files, context);
    const { db } = await open();
    const result = await checkJobs({ ...app, db, queues, served });
    const unserved = findUnservedQueues(result.otherQueues, { queues, served });
    const text = (output: Terminal): string => formatReport(output, result, unserved);
    return { data: result, isFailure: !result.ok, text };
  },
});

function formatReport(output: Terminal, result: JobsCheck, unserved: readonly string[]): string {
  const { names, userSchedules, waits = [] } = result;
  const remarks = [...getCheckAdvice(result, unserved), ...getMessageWaitAdvice(waits)].map(
    (remark) => wrapText(output, toPrintable(remark)),
  );
  return joinParagraphs([
    ...formatTablesByJobName(output, "job", names),
    ...formatTablesByJobName(output, "schedule", userSchedules ?? []),
    formatMessageWaits(output, waits),
    remarks.join("\n"),
  ]);
}

/** Formats a table of counts by job name, followed by a table of problems if there are any. */
function formatTablesByJobName(
  output: Terminal,
  kind: "job" | "schedule",
  names: readonly CheckedName[],
): readonly string[] {
  if (names.length === 0) return [];
  const summary = formatTable(output, names, [
    { header: "name", value: formatJobName, mayShrink: true },
    { header: `${kind}s`, value: ({ jobs }) => jobs },
    { header: "migrated", value: ({ lifted }) => lifted },
    { header: "invalid", value: ({ unfit }) => unfit },
    { header: "no handler", value: ({ jobs, hasHandler }) => (hasHandler ? 0 : jobs) },
  ]);
  const rows = names.flatMap(({ name, problems }) => problems.map((each) => ({ name, ...each })));
  if (rows.length === 0) return [summary];
  const problems = formatTable(output, rows, [
    { header: "name", value: ({ name }) => name, mayShrink: true },
    { header: "path", value: ({ path }) => path || "(payload)" },
    { header: "problem", value: ({ problem }) => problem },
    { header: `${kind}s`, value: ({ jobs }) => jobs },
    { header: "example", value: ({ exampleId }) => `${kind} ${exampleId}` },
  ]);
  return [summary, problems];
}

const formatJobName = ({ name, runsAs }: CheckedName): string =>
  runsAs === null || runsAs === name ? name : `${name} (now ${runsAs})`;

function formatMessageWaits(output: Terminal, waits: readonly CheckedWaits[]): string | false {
  if (waits.length === 0) return false;
  return formatTable(output, waits, [
    { header: "name", value: ({ name }) => name, mayShrink: true },
    { header: "waits for", value: ({ message }) => message, mayShrink: true },
    { header: "declared", value: ({ isDeclared }) => (isDeclared ? "yes" : "no") },
    { header: "jobs", value: ({ ids }) => ids.length },
    { header: "example", value: ({ ids }) => `job ${ids[0]}` },
  ]);
}

const getMessageWaitAdvice = (waits: readonly CheckedWaits[]): readonly string[] =>
  [
    waits.some(({ isDeclared }) => !isDeclared) &&
      "Some jobs would wait forever for an undeclared message. Keep it in createQueue({ messages }) until they have resumed, or cancel them.",
    waits.length > 0 &&
      "If the new code removes one of these waits, resume its jobs after the deploy: drizzle-queue run-now <id> …. Use check --json to list all their ids.",
  ].filter((remark) => remark !== false);

const getCheckAdvice = (
  { ok, names, userSchedules }: JobsCheck,
  unserved: readonly string[],
): readonly string[] =>
  [
    names.length === 0
      ? "No queued or running jobs."
      : ok && "All jobs are valid and have a handler.",
    names.some(({ unfit }) => unfit > 0) &&
      "Invalid jobs would fail after a day. Migrate their payloads with migratePayload(), or cancel them. A follow-up that cannot read its original job's payload would run with null.",
    names.some(({ hasHandler }) => !hasHandler) &&
      "Jobs without a handler would wait forever. Keep the handler, set earlierNames, or cancel them.",
    userSchedules === null
      ? "User schedules were not checked: their table is missing, or this role cannot read it."
      : userSchedules.some(({ unfit, hasHandler }) => unfit > 0 || !hasHandler) &&
        "Some user schedules would stop running. Fix their job definitions, for example with migratePayload() or earlierNames, or unschedule them.",
    unserved.length > 0 &&
      `No job definition uses these queues, so their jobs would wait forever: ${unserved.join(", ")}. Add them to a worker's "queues" option, and pass them to --served.`,
  ].filter((remark) => remark !== false);
