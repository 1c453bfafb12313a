/** The commands that pause and resume queues, job names and schedules, and remove schedules. */

import type { QueueAdmin } from "../../admin/index.js";
import type { PgExecutor } from "../../db/executor.js";
import { formatUtc, shellQuote } from "../../feature-admin/format.js";
import { type Command, defineCommand, UsageError } from "../command.js";
import {
  describeMissingSchedule,
  parseUserScheduleKey,
  USER_SCHEDULE_OPTIONS,
  type UserScheduleKey,
} from "../options/schedule-options.js";
import { toPrintable } from "../terminal/output.js";

/** The result of changing one queue, job name or schedule. */
interface ChangeResult {
  readonly answer: string;
  readonly text: string;
  readonly isFailure?: boolean;
  readonly ignoredBy?: readonly string[];
}

/** A command that changes queues, jobs or schedules by name. */
interface ChangeCommand extends Pick<Command, "about" | "examples"> {
  readonly kind: "queue" | "name" | "schedule";
  /** Changes one of them. `user` is set if `--key` is given. */
  readonly change: (
    admin: QueueAdmin,
    tx: PgExecutor,
    name: string,
    user?: UserScheduleKey,
  ) => Promise<ChangeResult>;
}

/** Defines a command that atomically changes all the named queues, jobs or schedules. */
const defineChangeCommand = ({ kind, change, ...help }: ChangeCommand): Command =>
  defineCommand({
    usage: `<${kind}> …`,
    ...help,
    options: kind === "schedule" ? USER_SCHEDULE_OPTIONS : {},
    async run({ args, options: values, open }) {
      const user = parseUserScheduleKey(values);
      if (args.length === 0)
        throw new UsageError(`Specify a ${kind}. Example: drizzle-queue ${help.examples[0]}`);
      const connection = await open();
      const queue = kind === "name" ? await connection.withStoredJobs() : connection;
      const results: (ChangeResult & { readonly name: string })[] = [];
      // Use one transaction, so that an error leaves no partial changes.
      await queue.writeTransaction(async (tx) => {
        for (const name of args) {
          const result = await change(queue.admin, tx, name, user);
          const missing = { text: describeMissingSchedule(user), isFailure: true };
          results.push({ name, ...result, ...(result.answer === "missing" && missing) });
        }
      });
      return {
        data: {
          [`${kind}s`]: results.map(({ name, answer, ignoredBy }) => ({ name, answer, ignoredBy })),
        },
        text: () => results.map(({ name, text }) => toPrintable(`${name}: ${text}`)).join("\n"),
        isFailure: results.some(({ isFailure }) => isFailure),
      };
    },
  });

export const pauseQueue = defineChangeCommand({
  kind: "queue",
  about: `Stop workers from claiming jobs from a queue until it is resumed. The pause survives restarts.
Jobs can still be enqueued, and running jobs are not interrupted.`,
  examples: ["pause-queue mails"],
  async change(admin, tx, name) {
    const answer = await admin.pauseQueue(tx, name);
    const messages = {
      paused: "paused",
      unchanged: "already paused",
      paused_unknown: `paused, but no unfinished job or worker uses this queue. Check the spelling. To undo: drizzle-queue resume-queue ${shellQuote(name)}`,
    };
    return { answer, text: messages[answer], isFailure: answer === "paused_unknown" };
  },
});

export const resumeQueue = defineChangeCommand({
  kind: "queue",
  about: "Resume a paused queue and wake the workers. To clear a throttle, use clear-throttle.",
  examples: ["resume-queue mails"],
  async change(admin, tx, name) {
    const isResumed = await admin.resumeQueue(tx, name);
    const [throttle] = await admin.listThrottles(tx, { queue: name, limit: 1 });
    const throttleNote =
      throttle?.limitKey === null
        ? `, but throttled until ${formatUtc(throttle.until)}. To clear the throttle: drizzle-queue clear-throttle ${shellQuote(name)}`
        : "";
    return isResumed
      ? { answer: "resumed", text: `resumed${throttleNote}` }
      : { answer: "unchanged", text: `not paused${throttleNote}` };
  },
});

export const pauseJobs = defineChangeCommand({
  kind: "name",
  about: `Stop workers from claiming jobs with this name, in every queue, until it is resumed.
Jobs can still be enqueued, and running jobs are not interrupted.`,
  examples: ["pause-jobs sendMail"],
  async change(admin, tx, name) {
    const { result: answer, ignoredBy } = await admin.pauseJobs(tx, name);
    const text = {
      paused: "paused",
      unchanged: "already paused",
      paused_unknown: `paused, but no worker has this job. Check the spelling. To undo: drizzle-queue resume-jobs ${shellQuote(name)}`,
    }[answer];
    if (ignoredBy.length === 0)
      return { answer, text, ignoredBy, isFailure: answer === "paused_unknown" };
    const note = `, but these workers of 0.14.0 keep running its jobs: ${ignoredBy.join(", ")}. Upgrade them, or pause the queue.`;
    return { answer, text: text + note, ignoredBy, isFailure: true };
  },
});

export const resumeJobs = defineChangeCommand({
  kind: "name",
  about: "Resume a paused job name and wake the workers.",
  examples: ["resume-jobs sendMail"],
  change: async (admin, tx, name) =>
    (await admin.resumeJobs(tx, name))
      ? { answer: "resumed", text: "resumed" }
      : { answer: "unchanged", text: "not paused" },
});

export const pauseSchedule = defineChangeCommand({
  kind: "schedule",
  about: `Stop a schedule from enqueuing jobs until it is resumed. The pause survives restarts.
Jobs that are already enqueued still run.`,
  examples: ["pause-schedule nightly", "pause-schedule digest --key ada"],
  async change(admin, tx, name, user) {
    const answer = await (user === undefined
      ? admin.pauseSchedule(tx, name)
      : admin.pauseUserSchedule(tx, { name, ...user }));
    return { answer, text: answer === "paused" ? "paused" : "already paused" };
  },
});

export const resumeSchedule = defineChangeCommand({
  kind: "schedule",
  about: "Resume a paused schedule. Occurrences missed during the pause are skipped.",
  examples: ["resume-schedule nightly", "resume-schedule digest --key ada"],
  async change(admin, tx, name, user) {
    const answer = await (user === undefined
      ? admin.resumeSchedule(tx, name)
      : admin.resumeUserSchedule(tx, { name, ...user }));
    return { answer, text: answer === "resumed" ? "resumed" : "not paused" };
  },
});

export const removeSchedule: Command = defineChangeCommand({
  kind: "schedule",
  about: `Delete a user schedule, or the record of a schedule that is no longer in your code.
A worker that still has the schedule registers it again, unpaused. Enqueued jobs still run.`,
  examples: ["remove-schedule nightly", "remove-schedule digest --key ada"],
  async change(admin, tx, name, user) {
    const answer = await (user === undefined
      ? admin.removeSchedule(tx, name)
      : admin.removeUserSchedule(tx, { name, ...user }));
    const note = user === undefined ? ". If it is still in a worker's code, it starts again." : "";
    return { answer, text: `removed${note}` };
  },
});
