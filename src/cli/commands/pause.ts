/** The commands that pause and resume queues and schedules. */
import type { Admin } from "../../admin/index.js";
import { shellWord } from "../../admin/report/texts.js";
import type { PgExecutor } from "../../db/executor.js";
import { type Command, defineCommand, UsageError } from "../command.js";
import { printable } from "../output.js";

/** The answer for one queue or schedule. */
interface NameAnswer {
  readonly answer: string;
  readonly text: string;
  readonly isWrong?: boolean;
}

/** A command that changes queues or schedules, by their names. */
interface NameCommand extends Pick<Command, "about" | "examples"> {
  /** "queue" or "schedule". */
  readonly kind: string;
  readonly change: (admin: Admin, tx: PgExecutor, name: string) => Promise<NameAnswer>;
}

/** Defines a command that changes all named queues or schedules, or none of them. */
const defineNameChange = ({ kind, about, examples, change }: NameCommand): Command =>
  defineCommand({
    takes: `<${kind}> …`,
    about,
    options: {},
    examples,
    async run({ args, open }) {
      if (args.length === 0) throw new UsageError(`Which ${kind}? drizzle-queue ${examples[0]}`);
      const queue = await open();
      const answers: (NameAnswer & { readonly name: string })[] = [];
      // In one transaction, so that after an error it is clear what was done: nothing.
      await queue.change(async (tx) => {
        for (const name of args) answers.push({ name, ...(await change(queue.admin, tx, name)) });
      });
      return {
        data: { [`${kind}s`]: answers.map(({ name, answer }) => ({ name, answer })) },
        text: () => answers.map(({ name, text }) => printable(`${name}: ${text}`)).join("\n"),
        isWrong: answers.some(({ isWrong }) => isWrong),
      };
    },
  });

export const pauseQueue = defineNameChange({
  kind: "queue",
  about: `Lets no worker claim from a queue until it is resumed, over any restart.
Jobs can be enqueued meanwhile, and wait. Handlers that run go on.`,
  examples: ["pause-queue mails"],
  async change(admin, tx, name) {
    const answer = await admin.pauseQueue(tx, name);
    const texts = {
      paused: "paused",
      unchanged: "it was paused before",
      paused_unknown: `paused, but no open job and no worker has such a queue. Is it misspelt? To undo: drizzle-queue resume-queue ${shellWord(name)}`,
    };
    return { answer, text: texts[answer], isWrong: answer === "paused_unknown" };
  },
});

export const resumeQueue = defineNameChange({
  kind: "queue",
  about: "Ends the pause of a queue, and wakes workers.",
  examples: ["resume-queue mails"],
  async change(admin, tx, name) {
    const isResumed = await admin.resumeQueue(tx, name);
    return isResumed
      ? { answer: "resumed", text: "resumed" }
      : { answer: "unchanged", text: "it was not paused" };
  },
});

const NO_SUCH_SCHEDULE = "no scheduler has seen such a schedule. See drizzle-queue schedules";

export const pauseSchedule = defineNameChange({
  kind: "schedule",
  about: `Enqueues nothing more for a schedule until it is resumed, over any restart.
Jobs that are there run.`,
  examples: ["pause-schedule nightly"],
  async change(admin, tx, name) {
    const answer = await admin.pauseSchedule(tx, name);
    const texts = {
      paused: "paused",
      unchanged: "it was paused before",
      missing: NO_SUCH_SCHEDULE,
    };
    return { answer, text: texts[answer], isWrong: answer === "missing" };
  },
});

export const resumeSchedule = defineNameChange({
  kind: "schedule",
  about: "Ends the pause of a schedule. What fell into the pause is not made up for.",
  examples: ["resume-schedule nightly"],
  async change(admin, tx, name) {
    const answer = await admin.resumeSchedule(tx, name);
    const texts = {
      resumed: "resumed",
      unchanged: "it was not paused",
      missing: NO_SUCH_SCHEDULE,
    };
    return { answer, text: texts[answer], isWrong: answer === "missing" };
  },
});
