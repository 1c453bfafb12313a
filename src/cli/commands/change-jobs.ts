/** The commands that change jobs, such as `cancel` and `requeue`. */

import { cancelParentsFirst } from "../../admin/cancel-families.js";
import { createOneAndManyMethods } from "../../admin/change-jobs.js";
import { deleteJobs, runDeleteAction } from "../../admin/delete/delete-job.js";
import { deleteOperation } from "../../admin/delete/delete-sql.js";
import type { RequeueOptions } from "../../admin/index.js";
import { findLatestKeyUse } from "../../admin/key-match.js";
import {
  CANCEL_MESSAGES,
  DELETE_MESSAGES,
  REQUEUE_MESSAGES,
  RESCHEDULE_MESSAGES,
  RUN_NOW_MESSAGES,
  SKIP_MESSAGES,
  UPDATE_MESSAGES,
} from "../../admin/report/result-messages.js";
import {
  getFailureHookWarning,
  requeueCorrected,
  requeueJobs,
} from "../../admin/requeue/requeue.js";
import { rescheduleJobs } from "../../admin/reschedule.js";
import { countKeysInUse } from "../../admin/search/search-jobs.js";
import { cancelJobs, runJobsNow, skipBlockingJobs } from "../../admin/sql/change-jobs.js";
import { updateJobs } from "../../admin/update-job.js";
import {
  assertCancellableByKey,
  DEFAULT_STATES,
  parseIdempotencyKeySelector,
  toExecutor,
} from "../../admin-shared/arguments.js";
import { pluralize } from "../../admin-shared/format.js";
import { parseTimestamp } from "../../admin-shared/parse-timestamp.js";
import type { JobState } from "../../row/types.js";
import { withAuditLog } from "../audit-log.js";
import { BUNDLE_OPTION, parseDuration, UsageError } from "../command.js";
import { defineJobChangeCommand } from "../job-change/define.js";
import type { JobChangeCommand, JobCommandRequest } from "../job-change/types.js";
import { findJobIds } from "../options/find-jobs.js";
import { chooseRequeueTime } from "../options/scheduled-jobs.js";
import { confirm, confirmDeletion, isInteractive } from "../terminal/confirm.js";
import { toPrintable } from "../terminal/output.js";

const WITH_CHILDREN_FLAG = "with-children";

/** Names the other states in which a filter matches, unless the operator has ruled them out. */
const suggestStates =
  (...states: readonly JobState[]): NonNullable<JobChangeCommand<never>["describeUnmatched"]> =>
  async (status, countRemaining, isStateSettled) => {
    const notes: string[] = [];
    for (const other of states.filter((state) => !isStateSettled && state !== status)) {
      // The change has been made, so a timeout here must not hide its result.
      const count = await countRemaining(other).catch(() => "could not be counted");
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
  defaultStatusFilter: DEFAULT_STATES.cancel,
  flags: [
    { name: WITH_CHILDREN_FLAG, about: "Also cancel the child jobs enqueued by their steps" },
    {
      name: "with-parents",
      about: "Also cancel the jobs that wait for them, instead of waking those",
    },
    { name: "yes", about: "Do not ask for confirmation" },
  ],
  findByKey(request, key) {
    assertCancellableByKey(request.jobs, key.name);
    return findJobIds(request, key, []);
  },
  prepare: () => cancelJobs,
  change({ db, tables, ids, flags, singleId }) {
    const root = flags.has(WITH_CHILDREN_FLAG) ? ids.find((id) => id === singleId) : undefined;
    return cancelParentsFirst(withAuditLog({ tables, jobs: {} }), db, ids, root);
  },
  async describeRelatedJobs({ admin, db, flags }, results) {
    if (!flags.has(WITH_CHILDREN_FLAG)) return [];
    const ids = results.map(({ id }) => id);
    const late = await admin.listOpenChildren(db, ids).catch(() => ["could not be listed"]);
    const note = `Child jobs started meanwhile: ${late.join(" ")}. To cancel them, pass their ids.`;
    return late.length > 0 ? [note] : [];
  },
  affectsRelatives: true,
  changesSchedule: true,
  messages: CANCEL_MESSAGES,
  // Operators often cancel a parent, and then repeat the command with --with-children. It is then
  // no error that the parent has already ended.
  isFailure: (answer, { flags }) =>
    answer === "ended" ? !flags.has(WITH_CHILDREN_FLAG) : undefined,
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

const PAYLOAD_FLAGS = [
  {
    name: "payload",
    value: "json",
    about: "The corrected payload, or @file to read it",
    requiresIds: true,
  },
  {
    name: "app",
    value: "file",
    about: "With --payload, the file that exports your queue (default: your worker)",
    requiresOneOf: ["payload"],
  },
  { name: "no-bundle", about: BUNDLE_OPTION["no-bundle"].about, requiresOneOf: ["payload"] },
] as const;

function assertSingleJob(ids: readonly number[]): void {
  if (ids.length > 1)
    throw new UsageError(`--payload takes a single job, but these match: ${ids.join(", ")}.`);
}

const toRequeueOptions = ({ flags, isExplicitSelection }: JobCommandRequest): RequeueOptions => ({
  force: flags.has("force"),
  fromStart: flags.has("from-start"),
  from: flags.get("from"),
  evenIfHandled: isExplicitSelection,
  reuseResults: flags.has("reuse-results"),
});

async function warnOfFollowUps(request: JobCommandRequest): Promise<string | undefined> {
  const { db, tables, ids } = request;
  const options = toRequeueOptions(request);
  const warning = await getFailureHookWarning(toExecutor("requeue", db), tables, ids, options);
  return warning && toPrintable(warning);
}

export const requeue = defineJobChangeCommand({
  name: "requeue",
  about: `Requeue failed or cancelled jobs. They become due immediately, with their attempts reset.
With a filter, several ids, --payload or --keep-time, a delayed or snoozed job keeps its time.
Completed steps are kept, and failed child jobs are requeued too.
A filter skips and reports jobs that could duplicate a side effect. Pass their ids to run them.
In a terminal, the command asks for confirmation if a whenFailed follow-up has run.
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
  flags: [
    { name: "force", about: "Also requeue jobs reported as handled, gave_up or unknown" },
    { name: "yes", about: "Do not ask for confirmation" },
    { name: "keep-time", about: "Keep the due time of a job that was delayed or snoozed" },
    { name: "from-start", about: "Rerun all steps with new step keys", requiresIds: true },
    {
      name: "from",
      value: "step",
      about: "Rerun this step and all later steps with new step keys",
      requiresIds: true,
      conflictsWith: "from-start",
    },
    {
      name: "reuse-results",
      about: "With --from-start or --from, reuse the results of children that have keys",
      requiresOneOf: ["from-start", "from"],
    },
    ...PAYLOAD_FLAGS,
    {
      name: "keep-steps",
      about: "With --payload, keep the completed steps",
      requiresOneOf: ["payload"],
      conflictsWith: "from-start",
    },
  ],
  states: ["failed", "cancelled"],
  prepare(request) {
    const { tables, ids, flags, correction } = request;
    const options = toRequeueOptions(request);
    if (correction === undefined) return requeueJobs({ tables, jobs: {} }, "requeueMany", options);
    assertSingleJob(ids);
    const keepSteps = flags.has("keep-steps");
    return requeueCorrected(correction.queue, correction.payload, { ...options, keepSteps });
  },
  async change(request, operation) {
    const { admin, db, ids, flags, correction } = request;
    const time = await chooseRequeueTime(request, flags);
    const options = { ...toRequeueOptions(request), keepTime: time.keepTime };
    if (isInteractive() && !flags.has("yes")) {
      const warning = await warnOfFollowUps(request);
      if (warning !== undefined && !(await confirm(`${warning}\nRequeue?`)))
        throw new UsageError("No jobs were requeued.");
    }
    if (correction === undefined)
      return (await admin.requeueMany(db, ids, options)).map((job) =>
        job.answer === "requeued" && time.note
          ? { ...job, note: `${job.note ?? ""} ${time.note}`.trim() }
          : job,
      );
    const queue = withAuditLog(correction.queue);
    const results = await createOneAndManyMethods(queue, "requeue", operation).many(db, ids);
    const note =
      'The payload was not saved. To correct it, cancel the job first, unless a whenCancelled follow-up would undo its work. If it has not started, use "drizzle-queue update".';
    return results.map((job) => (job.answer === "open" ? { ...job, note } : job));
  },
  changesSchedule: true,
  describeUnmatched: suggestStates("failed", "cancelled"),
  warn: warnOfFollowUps,
  messages: REQUEUE_MESSAGES,
  isFailure: (answer, { isExplicitSelection, correction }) =>
    correction ? answer !== "requeued" : answer === "replaced" ? isExplicitSelection : undefined,
});

export const runNow = defineJobChangeCommand({
  name: "run-now",
  about: `Run jobs now that are delayed, waiting for a retry, or sleeping. A sleep ends early.
A job that is waiting for a message or for child jobs is replayed, and continues only if that
wait has been removed from its code.`,
  examples: ["run-now 4711", "run-now --retrying --name report"],
  states: ["queued"],
  prepare: () => runJobsNow,
  change: ({ admin, db, ids, skipScheduled }) => admin.runNowMany(db, ids, { skipScheduled }),
  changesSchedule: true,
  messages: RUN_NOW_MESSAGES,
});

export const update = defineJobChangeCommand({
  name: "update",
  about: `Change the payload or priority of jobs that have not started. They keep their time and keys.
--payload takes one job, and imports your app to validate it.`,
  examples: ["update 4711 --payload @fixed.json", "update --name report --priority 0"],
  states: ["queued"],
  flags: [{ name: "priority", value: "number", about: "0 (first) to 9 (last)" }, ...PAYLOAD_FLAGS],
  prepare({ tables, ids, flags, correction }) {
    const text = flags.get("priority");
    if (text === undefined ? correction === undefined : !/^\d$/.test(text))
      throw new UsageError("update requires --payload, or a --priority from 0 to 9.");
    if (correction !== undefined) assertSingleJob(ids);
    const queue = correction?.queue ?? { tables, jobs: {} };
    const priority = text === undefined ? undefined : Number(text);
    return updateJobs(queue, { payload: correction?.payload, priority }, true);
  },
  change: ({ db, tables, ids }, operation) =>
    createOneAndManyMethods(withAuditLog({ tables, jobs: {} }), "updateJob", operation).many(
      db,
      ids,
    ),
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
  flags: [
    { name: "run-at", value: "time", about: "The new due time, in UTC unless it has an offset" },
    { name: "delay", value: "duration", about: "The time from now, such as 30s, 90m, 2h or 7d" },
  ],
  prepare({ flags }) {
    if (flags.size !== 1) throw new UsageError("reschedule requires either --run-at or --delay.");
    const runAt = flags.get("run-at");
    return rescheduleJobs(
      runAt === undefined
        ? { delay: parseDuration("--delay", flags.get("delay") ?? "") }
        : { runAt: parseTimestamp("--run-at", runAt) },
    );
  },
  change: ({ db, tables, ids }, operation) =>
    createOneAndManyMethods(withAuditLog({ tables, jobs: {} }), "reschedule", operation).many(
      db,
      ids,
    ),
  changesSchedule: true,
  messages: RESCHEDULE_MESSAGES,
});

export const skip = defineJobChangeCommand({
  name: "skip",
  about: "Unblock ordering keys that are blocked by failed jobs. The jobs stay failed.",
  examples: ["skip 4711", "skip --name book"],
  states: ["failed"],
  defaultStatusFilter: DEFAULT_STATES.skip,
  prepare: () => skipBlockingJobs,
  change: ({ admin, db, ids }) => admin.skipMany(db, ids),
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
  defaultStatusFilter: ["done", "failed", "cancelled"],
  flags: [
    { name: "yes", about: "Do not ask for confirmation" },
    {
      name: "free-key",
      about: "Also free the idempotency keys, so the jobs can be enqueued again",
    },
  ],
  findByKey: ({ db, tables, jobs }, key) =>
    findLatestKeyUse(
      toExecutor("delete", db),
      tables,
      parseIdempotencyKeySelector("delete()", key, { jobs }),
    ),
  prepare: ({ flags }) => deleteOperation(false, flags.has("free-key"), []),
  async change({ db, tables, ids, isExplicitSelection, flags }) {
    if (!isExplicitSelection && ids.length > 0 && !flags.has("yes"))
      await confirmDeletion(pluralize(ids.length, "job"));
    const freeKey = flags.has("free-key");
    return runDeleteAction(withAuditLog({ tables }), db, freeKey, (call) =>
      deleteJobs(call, ids, { freeKey }),
    );
  },
  describeUnmatched: suggestStates("done", "failed", "cancelled", "queued", "running"),
  messages: DELETE_MESSAGES,
  async describeRelatedJobs({ db, tables, flags }, results) {
    const ids = results.flatMap(({ id, answer }) => (answer === "deleted" ? id : []));
    if (ids.length === 0) return [];
    if (flags.has("free-key")) return ["Any idempotency keys of the deleted jobs were freed."];
    const kept = await countKeysInUse(toExecutor("delete", db), tables, [...new Set(ids)]);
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
