/** The `job` command, which shows one job's details, steps, errors and logs. */

import { toJobReason } from "../../admin/explain/explain-job.js";
import type { StoredChildren, StoredLogLine, StoredOutput } from "../../admin/index.js";
import { escapeJsonLine, toSanitizedJson } from "../../admin/json-text.js";
import { isStepEntry } from "../../admin/story/story.js";
import { flattenCauses } from "../../errors.js";
import { formatTime, pluralize } from "../../feature-admin/format.js";
import { describeJournalEntry } from "../../features/journal/admin.js";
import { formatStepError } from "../../features/steps/admin.js";
import { getJobFields, type JobField } from "../../operator/job/job-fields.js";
import { formatJobOutput } from "../../operator/job/job-output.js";
import { type JobReport, readJobReport } from "../../operator/job/job-report.js";
import {
  barsEndMs,
  buildTimelineRows,
  listCaughtErrors,
  type TimelineRow,
} from "../../operator/job/timeline.js";
import { describeRemovedId, describeRemovedJob } from "../../operator/search/find-jobs.js";
import { formatPreciseDuration } from "../../operator/text/format.js";
import { hidePayloads, type Shown } from "../../operator/text/hidden-data.js";
import type { StoredCause, StoredError } from "../../row/types.js";
import { type CommandResult, defineCommand, stringOption, UsageError } from "../command.js";
import {
  keyOptions,
  parseIdempotencyKeyOption,
  parseJobId,
  tenantKeyHint,
} from "../options/job-options.js";
import { type Terminal, toPrintable, wrapText } from "../terminal/output.js";
import { formatTable } from "../terminal/table.js";

export const job = defineCommand({
  usage: "<id> | --name <name> --key <key>",
  about: `Show a job's details and explain why it is or is not running.
The payload, context, result, output, step values and log fields may contain secrets, so they
are only shown with --payload.
To find a job by an order number or an address in its payload, use "jobs --mentions".`,
  options: {
    name: stringOption("name", "Job name, for use with --key"),
    key: keyOptions.key,
    payload: {
      type: "boolean",
      about: "Include the payload, context, result, output, step values and log fields",
    },
  },
  examples: ["job 4711", "job 4711 --payload --json", "job --name report --key 42"],
  async run({ args, options, target: { tables }, open }) {
    const [id, ...others] = args;
    const key = parseIdempotencyKeyOption(options);
    const selector = id === undefined ? key : parseJobId(id);
    if (selector === undefined || others.length > 0 || (id !== undefined && "name" in options))
      throw new UsageError(
        "job requires one id, or --name and --key. Example: drizzle-queue job 4711",
      );
    const showPayload = options.payload === true;
    const { admin, jobs, readTransaction } = await open();
    const report = await readTransaction(async (tx, { now }) => {
      const found = await readJobReport(
        { admin, db: tx, tables },
        selector,
        showPayload ? undefined : 0,
      );
      return found && { ...found, now, jobOutput: await admin.readOutput(tx, found.job.id) };
    });
    if (report === undefined) {
      const hint =
        typeof selector === "number"
          ? ` To search payloads for it, run: drizzle-queue jobs --mentions ${selector}`
          : tenantKeyHint(options.key);
      const text = `Job ${typeof selector === "number" ? selector : "with this name and key"} not found. It may have been pruned, or its transaction was rolled back or has not committed yet.${hint}`;
      const remains = await readTransaction(
        async (tx) =>
          (await describeJournalEntry(admin, tx, selector)) ??
          (typeof selector === "number"
            ? describeRemovedId(tx, tables, selector)
            : describeRemovedJob(tx, { tables, jobs }, selector)),
      );
      return { data: null, text: () => toPrintable(remains ?? text), isFailure: true };
    }
    return buildCommandResult(report, showPayload);
  },
});

interface CommandReport extends JobReport {
  readonly now: Date;
  readonly jobOutput: StoredOutput;
}

function buildCommandResult(report: CommandReport, showPayload: boolean): CommandResult {
  const { job: details, parent, now, jobOutput } = report;
  const { payload, context, result, hasSteps: _, ...shown } = hidePayloads(details, showPayload);
  const contents =
    payload === undefined ? {} : { payload, ...(context !== null && { context }), result };
  const steps = report.steps.map((step) => hidePayloads(step, showPayload));
  const log = jobOutput.log.map((line) => hidePayloads(line, showPayload));
  const { chunks } = hidePayloads(jobOutput, showPayload);
  return {
    data: {
      ...shown,
      ...contents,
      reasons: report.reasons.map((reason) => toJobReason(reason, now)),
      steps,
      parent,
      ...(chunks !== undefined && chunks.length > 0 && { output: chunks }),
      ...(log.length > 0 && { log }),
    },
    text: (output) =>
      [
        formatJob(output, report, contents, showPayload),
        ...formatLog(output, log),
        ...formatOutputSection(output, jobOutput, chunks !== undefined),
      ].join("\n"),
  };
}

const LABEL_WIDTH = 15;

function formatJob(
  output: Terminal,
  report: CommandReport,
  contents: object,
  showPayload: boolean,
): string {
  const { job: details, reasons, parent, now } = report;
  const fields = [
    ...getJobFields(details, parent, now),
    ...Object.entries(contents).map(
      ([name, value]): JobField => ({ name, text: escapeJsonLine(toSanitizedJson(value, 0)) }),
    ),
  ];
  const lines = fields.map(({ name, text, isInline }) =>
    isInline ? `, ${name} ${text}` : `\n  ${name.padEnd(LABEL_WIDTH)}  ${toPrintable(text)}`,
  );
  const reasonLines = reasons.map(
    (each) => `  ${wrapText(output, toPrintable(toJobReason(each, now).text), "  ")}`,
  );
  return [
    output.applyStyle("bold", toPrintable(`Job ${details.id}, ${details.name}: ${details.status}`)),
    ...reasonLines,
    lines.join(""),
    ...formatSteps(output, report, showPayload),
    ...formatErrors(output, details.errors, now),
  ].join("\n");
}

function formatLog(output: Terminal, log: readonly Shown<StoredLogLine>[]): readonly string[] {
  if (log.length === 0) return [];
  const lines = log.slice(-MAX_SHOWN_ENTRIES).map(({ at, level, step, message, fields, error }) => {
    const text = [step !== null && `[${step}]`, message, fields && JSON.stringify(fields)];
    const head = `  ${output.applyStyle("dim", at.toISOString())}  ${toPrintable(level).padEnd(5)}  ${toPrintable(text.filter(Boolean).join(" "))}`;
    const errorLines = (error?.split("\n") ?? []).map((line) => `    ${toPrintable(line)}`);
    return [head, ...errorLines].join("\n");
  });
  return ["", output.applyStyle("bold", "Log"), ...formatOmittedNotice(log.length), ...lines];
}

function formatOutputSection(
  output: Terminal,
  { chunks, isCut }: StoredOutput,
  isShown: boolean,
): readonly string[] {
  if (chunks.length === 0) return [];
  const text = isShown
    ? formatJobOutput(chunks)
    : `${pluralize(chunks.length, "chunk")} (use --payload to show)`;
  const lines = toPrintable(text, false).trim().split("\n");
  const head = output.applyStyle("bold", isCut ? "Output (truncated at the size limit)" : "Output");
  return ["", head, ...lines.map((line) => `  ${line}`)];
}

/** Formats the error history, latest first. Only the latest error includes its stack trace. */
function formatErrors(
  output: Terminal,
  errors: readonly StoredError[],
  now: Date,
): readonly string[] {
  if (errors.length === 0) return [];
  const texts = errors
    .toReversed()
    .flatMap((error, index) => [
      output.applyStyle("dim", `  ${formatAttempt(error, now)}`),
      `    ${formatError(error, index === 0)}`,
      ...flattenCauses<StoredCause>(error).map(
        (cause) => `    caused by ${formatError(cause, index === 0)}`,
      ),
    ]);
  return ["", output.applyStyle("bold", "Errors"), ...texts];
}

/** Formats an attempt's end time and, if recorded, its duration and worker. */
function formatAttempt(error: StoredError, now: Date): string {
  const { attempt, at, startedAt, worker, step, stepRanMs } = error;
  const tookMs = Date.parse(at) - Date.parse(startedAt ?? "");
  return [
    `attempt ${attempt}`,
    ...(step === undefined
      ? []
      : [`${stepRanMs ? "in" : "with the stored error of"} step "${toPrintable(step)}"`]),
    formatTime(new Date(at), now),
    ...(tookMs >= 0 ? [`after ${formatPreciseDuration(tookMs)}`] : []),
    ...(worker === undefined ? [] : [`on ${toPrintable(worker)}`]),
  ].join(", ");
}

function formatError({ code, name, message, stack }: StoredCause, hasStack: boolean): string {
  const summary = toPrintable(`${name}${code ? ` ${code}` : ""}: ${message}`);
  return hasStack && stack ? `${summary}\n${formatStackFrames(stack)}` : summary;
}

/** Keeps only a stack trace's frames, since the message is printed separately. */
const formatStackFrames = (stack: string): string =>
  toPrintable(stack, false)
    .split("\n")
    .filter((line) => /^\s*at /.test(line))
    .map((line) => `      ${line.trim()}`)
    .join("\n");

/** Only the latest steps and log lines are shown, since a job can have a thousand. */
const MAX_SHOWN_ENTRIES = 100;

const formatOmittedNotice = (count: number): readonly string[] =>
  count > MAX_SHOWN_ENTRIES
    ? [`${count - MAX_SHOWN_ENTRIES} earlier entries omitted (use --json to show all)`]
    : [];

/** Formats the timeline as a table. Without steps, the list of errors already tells it all. */
function formatSteps(
  output: Terminal,
  { job: details, story, now }: CommandReport,
  showPayload: boolean,
): readonly string[] {
  if (!story.entries.some(isStepEntry)) return [];
  const rows = buildTimelineRows(details, story, now);
  const table = formatTable(output, rows.slice(-MAX_SHOWN_ENTRIES), [
    { header: "step", value: ({ name }) => name, mayShrink: true },
    { header: "kind", value: ({ kind }) => kind },
    { header: "state", value: ({ state }) => state },
    { header: "time", value: (row) => formatRowTime(row, now) },
    { header: "", value: (row) => formatRowDetail(row, showPayload), mayShrink: true },
  ]);
  return ["", output.applyStyle("bold", "Steps"), ...formatOmittedNotice(rows.length), table];
}

function formatRowTime({ steps, bars }: TimelineRow, now: Date): string {
  const wait = steps.find(({ endedAt }) => endedAt === null);
  if (wait === undefined)
    return bars.length === 0 ? "" : formatTime(new Date(barsEndMs(bars)), now);
  return wait.dueAt
    ? `until ${formatTime(wait.dueAt, now)}`
    : `since ${formatTime(wait.startedAt, now)}`;
}

function formatRowDetail(row: TimelineRow, showPayload: boolean): string {
  const step = row.steps.at(-1);
  if (step === undefined || step.error !== undefined)
    return [...row.errors.map(formatStepError), ...listCaughtErrors(row)].at(-1) ?? "";
  if (step.children !== null) return formatChildren(step.children);
  return "value" in hidePayloads(step, showPayload) ? toSanitizedJson(step.value, 0) : "";
}

function formatChildren({ name, count, open, first }: StoredChildren): string {
  if (count === 0) return `0 "${name}"`;
  const listed = first.map(({ id, status }) => `${id} ${status}`).join(", ");
  const more = count > first.length ? ` and ${count - first.length} more` : "";
  return `${count} "${name}"${open > 0 ? `, ${open} unfinished` : ""}: ${listed}${more}`;
}
