/** The commands that change jobs, such as `cancel` and `requeue`. */

import type { RequeueOneOptions } from "../../admin/index.js";
import { pluralize } from "../../feature-admin/format.js";
import { type ChangePlan, readScheduledJobs } from "../../operator/bulk/plan.js";
import { previewRequeue } from "../../operator/bulk/requeue-preview.js";
import { parseTimestamp } from "../../operator/input/parse-timestamp.js";
import { countKeptKeys } from "../../operator/search/find-jobs.js";
import {
  CANCEL_MESSAGES,
  DELETE_MESSAGES,
  REQUEUE_MESSAGES,
  RESCHEDULE_MESSAGES,
  RUN_NOW_MESSAGES,
  SKIP_MESSAGES,
  UPDATE_MESSAGES,
} from "../../operator/text/result-messages.js";
import type { JobState } from "../../row/types.js";
import { BUNDLE_OPTION, parseDuration, stringOption, UsageError } from "../command.js";
import { defineJobChangeCommand } from "../job-change/define.js";
import type {
  CommandFlag,
  ConfirmedChange,
  JobChangeCommand,
  JobCommandRequest,
} from "../job-change/types.js";
import { mayAsk } from "../options/scheduled-jobs.js";
import { confirm, confirmDeletion } from "../terminal/confirm.js";
import { toPrintable } from "../terminal/output.js";

const flag = (about: string): CommandFlag => ({ type: "boolean", about });
const YES_FLAG = flag("Do not ask for confirmation");

/** Names the other states in which a filter matches, unless the operator has ruled them out. */
const suggestStates =
  (...states: readonly JobState[]): NonNullable<JobChangeCommand["describeUnmatched"]> =>
  async (status, countRemaining, isStateSettled) => {
    const notes: string[] = [];
    for (const other of states.filter((state) => !isStateSettled && state !== status)) {
      const count = await countRemaining(other);
      const isOpen = other === "queued" || other === "running";
      const advice = isOpen ? "Cancel them first." : `Select them with --status ${other}.`;
      if (count !== 0) notes.push(`Matching ${other} jobs: ${count}. ${advice}`);
    }
    return notes;
  };

export const cancel = defineJobChangeCommand({
  name: "cancel",
  about: `Cancel queued jobs, and request cancellation of running jobs.
Without --status, --ordering-key and --tag select queued jobs, running jobs, and failed jobs that
block their ordering key.
--key requires that the job is defined with keepKey. Otherwise pass its id, which "job" shows.`,
  examples: [
    "cancel 4711 4712",
    "cancel --name report --queue default --skip-scheduled",
    "cancel --tag tenant=acme --include-scheduled",
  ],
  states: ["queued", "running"],
  flags: {
    "with-children": flag("Also cancel the child jobs enqueued by their steps"),
    "with-parents": flag("Also cancel the jobs that wait for them, instead of waking those"),
    yes: YES_FLAG,
  },
  toChange: ({ options, ids, isExplicitSelection }) => ({
    action: "cancel",
    root: options["with-children"] && isExplicitSelection && ids.length === 1 ? ids[0] : undefined,
  }),
  async describeRelatedJobs({ admin, db, options }, { results }) {
    if (!options["with-children"]) return [];
    const ids = results.map(({ id }) => id);
    const late = await admin.listOpenChildren(db, ids);
    const note = `Child jobs started meanwhile: ${late.join(" ")}. To cancel them, pass their ids.`;
    return late.length > 0 ? [note] : [];
  },
  changesSchedule: true,
  messages: CANCEL_MESSAGES,
  // Operators often cancel a parent, and then repeat the command with --with-children. It is then
  // no error that the parent has already ended.
  isFailure: (answer, { options }) => (answer === "ended" ? !options["with-children"] : undefined),
  async describeUnmatched(status, countRemaining) {
    const running = await countRemaining("running");
    const queued = status === "queued" ? await countRemaining("queued") : 0;
    return [
      running > 0 &&
        `Running jobs not cancelled: ${running}. Repeat with --status running to cancel them.`,
      queued > 0 &&
        `Jobs queued since this command started: ${queued}. Run it again, or pause the queue first.`,
    ].filter((note) => note !== false);
  },
});

const PAYLOAD_FLAGS: Readonly<Record<string, CommandFlag>> = {
  payload: {
    ...stringOption("json", "The corrected payload, or @file to read it"),
    requiresIds: true,
  },
  app: {
    ...stringOption(
      "file",
      "With --payload, the file that exports your queue (default: your worker)",
    ),
    requiresOneOf: ["payload"],
  },
  "no-bundle": { ...BUNDLE_OPTION["no-bundle"], requiresOneOf: ["payload"] },
};

function getPayload({ ids, payload }: JobCommandRequest): unknown {
  if (payload === undefined || ids.length <= 1) return payload;
  throw new UsageError(`--payload takes a single job, but these match: ${ids.join(", ")}.`);
}

function toRequeueOptions(request: JobCommandRequest): RequeueOneOptions {
  const { options, isExplicitSelection } = request;
  const payload = getPayload(request);
  return {
    force: options["force"] === true,
    fromStart: options["from-start"] === true,
    from: options["from"] as string | undefined,
    evenIfHandled: isExplicitSelection,
    reuseResults: options["reuse-results"] === true,
    ...(payload !== undefined && { payload }),
    ...(options["keep-steps"] === true && { keepSteps: true }),
  };
}

const REQUEUE_NOTES = {
  open: 'The payload was not saved. To correct it, cancel the job first, unless a whenCancelled follow-up would undo its work. If it has not started, use "drizzle-queue update".',
  requeued:
    "It is due now, ahead of its time. To requeue a delayed job for its original time, pass --keep-time.",
};

/** A single delayed job that is requeued is due at once, unless the operator keeps its time. */
async function chooseRequeueTime(request: JobCommandRequest): Promise<ConfirmedChange> {
  const { ids, isExplicitSelection, options, payload } = request;
  const change = { action: "requeue", options: toRequeueOptions(request) } as const;
  if (payload !== undefined) return { change, notesByResult: { open: REQUEUE_NOTES.open } };
  if (!isExplicitSelection || ids.length > 1 || options["keep-time"]) return { change };
  const dueNow = { ...change, options: { ...change.options, keepTime: false } };
  const [id] = (await readScheduledJobs(request, ids)).cancelledDelays;
  if (id === undefined) return { change: dueNow };
  const question = `Job ${id} is due later. Run it now instead of keeping its time?`;
  if (mayAsk(options) && !(await confirm(question))) return { change };
  return { change: dueNow, notesByResult: { requeued: REQUEUE_NOTES.requeued } };
}

async function confirmRequeue(
  request: JobCommandRequest,
  plan: ChangePlan,
): Promise<ConfirmedChange> {
  const confirmed = await chooseRequeueTime(request);
  const preview = mayAsk(request.options) ? await previewRequeue(request, plan, true) : undefined;
  const lines = preview?.lines.map((line) => toPrintable(line));
  if (lines === undefined || (await confirm([...lines, "Requeue?"].join("\n")))) return confirmed;
  throw new UsageError("No jobs were requeued.");
}

export const requeue = defineJobChangeCommand({
  name: "requeue",
  about: `Requeue failed or cancelled jobs. They become due immediately, with their attempts reset.
With a filter, several ids, --payload or --keep-time, a delayed or snoozed job keeps its time.
Completed steps are kept, and failed child jobs are requeued too.
A filter skips and reports jobs that could duplicate a side effect. Pass their ids to run them.
In a terminal, it asks before it discards steps or a payload, or requeues a job that a filter would
skip. It also asks if a whenFailed follow-up has run.
--from-start and --from repeat completed steps, so they require ids instead of a filter.
--payload corrects one job's payload, and imports your app to validate it. If the job has run
steps, add --keep-steps, --from-start or --from.`,
  examples: [
    "requeue 4711",
    "requeue --status failed --name report",
    "requeue --since 2030-11-01T02:00 --until 2030-11-01T02:40",
    "requeue 4711 --from charge",
    "requeue 4711 --payload @fixed.json --app src/queue.ts",
  ],
  flags: {
    force: flag("Also requeue jobs reported as handled, gave_up or unknown"),
    yes: YES_FLAG,
    "keep-time": flag("Keep the due time of a job that was delayed or snoozed"),
    "from-start": { ...flag("Rerun all steps with new step keys"), requiresIds: true },
    from: {
      ...stringOption("step", "Rerun this step and all later steps with new step keys"),
      requiresIds: true,
      conflictsWith: "from-start",
    },
    "reuse-results": {
      ...flag("With --from-start or --from, reuse the results of children that have keys"),
      requiresOneOf: ["from-start", "from"],
    },
    ...PAYLOAD_FLAGS,
    "keep-steps": {
      ...flag("With --payload, keep the completed steps"),
      requiresOneOf: ["payload"],
      conflictsWith: "from-start",
    },
  },
  states: ["failed", "cancelled"],
  toChange: (request) => ({ action: "requeue", options: toRequeueOptions(request) }),
  confirm: confirmRequeue,
  changesSchedule: true,
  describeUnmatched: suggestStates("failed", "cancelled"),
  messages: REQUEUE_MESSAGES,
  isFailure(answer, { isExplicitSelection, payload }) {
    if (payload !== undefined) return answer !== "requeued";
    return answer === "replaced" ? isExplicitSelection : undefined;
  },
});

export const runNow = defineJobChangeCommand({
  name: "run-now",
  about: `Run jobs now that are delayed, waiting for a retry, or sleeping. A sleep ends early.
A job that is waiting for a message or for child jobs is replayed, and continues only if that
wait has been removed from its code.`,
  examples: ["run-now 4711", "run-now --retrying --name report"],
  states: ["queued"],
  toChange: () => ({ action: "run-now" }),
  changesSchedule: true,
  messages: RUN_NOW_MESSAGES,
});

export const update = defineJobChangeCommand({
  name: "update",
  about: `Change the payload or priority of jobs that have not started. They keep their time and keys.
--payload takes one job, and imports your app to validate it.`,
  examples: ["update 4711 --payload @fixed.json", "update --name report --priority 0"],
  states: ["queued"],
  flags: { priority: stringOption("number", "0 (first) to 9 (last)"), ...PAYLOAD_FLAGS },
  toChange(request) {
    const text = request.options["priority"] as string | undefined;
    if (text === undefined ? request.payload === undefined : !/^\d$/.test(text))
      throw new UsageError("update requires --payload, or a --priority from 0 to 9.");
    const priority = text === undefined ? undefined : Number(text);
    return { action: "update", options: { payload: getPayload(request), priority } };
  },
  messages: UPDATE_MESSAGES,
});

export const reschedule = defineJobChangeCommand({
  name: "reschedule",
  about: "Change the due time of jobs that have not started. A past time makes them due now.",
  examples: [
    "reschedule 4711 --run-at 2030-11-01T15:00+01:00",
    "reschedule --name report --key 42 --delay 2h",
  ],
  states: ["queued"],
  flags: {
    "run-at": stringOption("time", "The new due time, in UTC unless it has an offset"),
    delay: stringOption("duration", "The time from now, such as 30s, 90m, 2h or 7d"),
  },
  toChange({ options }) {
    const { "run-at": runAt, delay } = options as Readonly<Record<string, string | undefined>>;
    if ((runAt === undefined) === (delay === undefined))
      throw new UsageError("reschedule requires either --run-at or --delay.");
    const time =
      runAt === undefined
        ? { delay: parseDuration("--delay", delay ?? "") }
        : { runAt: parseTimestamp("--run-at", runAt) };
    return { action: "reschedule", options: time };
  },
  changesSchedule: true,
  messages: RESCHEDULE_MESSAGES,
});

export const skip = defineJobChangeCommand({
  name: "skip",
  about: "Unblock ordering keys that are blocked by failed jobs. The jobs stay failed.",
  examples: ["skip 4711", "skip --name book"],
  states: ["failed"],
  toChange: () => ({ action: "skip" }),
  messages: SKIP_MESSAGES,
});

export const deleteCommand = defineJobChangeCommand({
  name: "delete",
  about: `Permanently delete finished jobs with their steps, output and results.
Their idempotency keys stay taken for as long as they would have, unless you pass --free-key.
For a job that is already pruned or deleted, pass its id, or --name and --key.
A filter requires confirmation.
Without --status, --ordering-key and --tag select done, failed and cancelled jobs.`,
  examples: ["delete 4711", "delete --status failed --name report"],
  states: ["done", "failed", "cancelled"],
  flags: {
    yes: YES_FLAG,
    "free-key": flag("Also free the idempotency keys, so the jobs can be enqueued again"),
  },
  toChange: ({ options }) => ({ action: "delete", freeKey: options["free-key"] === true }),
  async confirm({ ids, isExplicitSelection, options }, { change }) {
    if (!isExplicitSelection && ids.length > 0 && !options["yes"])
      await confirmDeletion(pluralize(ids.length, "job"));
    return { change };
  },
  describeUnmatched: suggestStates("done", "failed", "cancelled", "queued", "running"),
  messages: DELETE_MESSAGES,
  async describeRelatedJobs(request, { changedIds }) {
    const ids = [...changedIds];
    if (ids.length === 0) return [];
    if (request.options["free-key"])
      return ["Any idempotency keys of the deleted jobs were freed."];
    const kept = await countKeptKeys(request, ids);
    if (kept === 0) return ["No idempotency key stays in use."];
    if (ids.length === 1)
      return [
        `Its idempotency key stays in use. To free it, so that its work can run again: drizzle-queue delete ${ids[0]} --free-key`,
      ];
    return [
      `Idempotency keys that stay in use: ${kept.toLocaleString("en")}. To free one, so that its work can run again, pass --free-key with the job's id, or with --name and --key.`,
    ];
  },
});
