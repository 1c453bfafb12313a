import type { Command } from "./command.js";
import { UsageError } from "./usage-error.js";

/** A command in the overview. Its code is loaded when it is called. */
export interface CommandEntry {
  readonly name: string;
  readonly summary: string;
  readonly load: () => Promise<Command>;
}

/** All commands. They are named after the functions of `createAdmin`. */
export const COMMANDS: readonly CommandEntry[] = [
  {
    name: "status",
    summary: "what waits, runs and has failed, and which workers are there",
    load: async () => (await import("./commands/status.js")).status,
  },
  {
    name: "doctor",
    summary: "look for what is wrong, and say what to do",
    load: async () => (await import("./commands/doctor.js")).doctor,
  },
  {
    name: "check",
    summary: "before a deploy: can the new code run the jobs that wait?",
    load: async () => (await import("./commands/check.js")).check,
  },
  {
    name: "jobs",
    summary: "list jobs by state, name and queue",
    load: async () => (await import("./commands/jobs.js")).jobs,
  },
  {
    name: "failures",
    summary: "group failed jobs by their error",
    load: async () => (await import("./commands/failures.js")).failures,
  },
  {
    name: "job",
    summary: "show one job, and why it is not running",
    load: async () => (await import("./commands/job.js")).job,
  },
  {
    name: "journal",
    summary: "list jobs that have ended, also those moved to the journal",
    load: async () => (await import("./commands/journal.js")).journal,
  },
  {
    name: "cancel",
    summary: "end jobs that have not ended",
    load: async () => (await import("./commands/cancel.js")).cancel,
  },
  {
    name: "requeue",
    summary: "run failed or cancelled jobs once more",
    load: async () => (await import("./commands/requeue.js")).requeue,
  },
  {
    name: "skip",
    summary: "release the ordering keys that failed jobs hold",
    load: async () => (await import("./commands/skip.js")).skip,
  },
  {
    name: "run-now",
    summary: "make jobs due that wait for their time, or in a wait that is gone from the code",
    load: async () => (await import("./commands/run-now.js")).runNow,
  },
  {
    name: "pause-queue",
    summary: "let no worker claim from a queue",
    load: async () => (await import("./commands/pause-queue.js")).pauseQueue,
  },
  {
    name: "resume-queue",
    summary: "end the pause of a queue",
    load: async () => (await import("./commands/resume-queue.js")).resumeQueue,
  },
  {
    name: "schedules",
    summary: "list schedules and how far each has come",
    load: async () => (await import("./commands/schedules.js")).schedules,
  },
  {
    name: "user-schedules",
    summary: "list the schedules that users have made",
    load: async () => (await import("./commands/user-schedules.js")).userSchedules,
  },
  {
    name: "pause-schedule",
    summary: "enqueue nothing for a schedule",
    load: async () => (await import("./commands/pause-schedule.js")).pauseSchedule,
  },
  {
    name: "resume-schedule",
    summary: "end the pause of a schedule",
    load: async () => (await import("./commands/resume-schedule.js")).resumeSchedule,
  },
  {
    name: "sql",
    summary: "print the storage settings, or a function that enqueues",
    load: async () => (await import("./commands/sql.js")).sql,
  },
];

/** @throws {UsageError} When there is no such command. The message suggests similar names. */
export function findCommand(name: string): CommandEntry {
  if (name.startsWith("-"))
    throw new UsageError(`The command comes first: drizzle-queue status ${name} …`);
  const found = COMMANDS.find((command) => command.name === name);
  if (found !== undefined) return found;
  const alike = COMMANDS.filter(
    (command) => command.name.includes(name) || name.includes(command.name),
  ).map((command) => command.name);
  const meant = alike.length === 0 ? "See drizzle-queue --help" : `Is it ${alike.join(" or ")}?`;
  throw new UsageError(`There is no command "${name}". ${meant}`);
}
