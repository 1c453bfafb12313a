/** The ways in which a run of a function can end, and what an operator must then be told. */
import { setTimeout as sleep } from "node:timers/promises";
import { createQueue, defineJob, FailJob, SnoozeJob } from "drizzle-queue";
import type { HandlerFor, StepOptions } from "drizzle-queue/worker";
import { z } from "zod";
import type { Fixture } from "../../support/fixture.js";

const base = { payload: z.unknown(), maxAttempts: 1, backoff: { milliseconds: 1 } };

export const queue = createQueue({
  jobs: {
    order: defineJob(base),
    retried: defineJob({ ...base, maxAttempts: 2 }),
    picky: defineJob({ ...base, maxAttempts: 3, retryIf: () => false }),
    timed: defineJob({ ...base, timeout: { seconds: 1.5 } }),
    late: defineJob({ ...base, finishWithin: { seconds: 1.5 } }),
  },
});

/** What a step does until the fault is mended. */
export const FAULTS = {
  throws: () => Promise.reject(new Error("Declined.")),
  fails: () => Promise.reject(new FailJob("Declined.")),
  snoozes: () => Promise.reject(new SnoozeJob({ delay: { hours: 1 } })),
  hangs: (signal: AbortSignal) => sleep(60_000, undefined, { signal }),
};

export interface Run extends Pick<Context, "job" | "progress"> {
  readonly isMended: boolean;
  sleep(): Promise<unknown>;
  step(name: string, fault?: keyof typeof FAULTS, options?: StepOptions): Promise<unknown>;
}

export type Context = Parameters<
  Extract<
    HandlerFor<typeof queue, keyof typeof queue.jobs, Fixture["db"]>,
    (context: never) => unknown
  >
>[0];

export interface Ending {
  readonly name?: keyof typeof queue.jobs;
  /** What follows the steps "reserve" and "quote". */
  readonly rest: (run: Run) => Promise<unknown>;
  /** What happens, in this order, once "charge" has been called. */
  readonly events?: readonly Event[];
  /** The timeline after "reserve" and "quote". */
  readonly story: readonly string[];
  /** The steps that a confirmation names after "quote". @default ["charge"] */
  readonly named?: readonly string[];
  /** Those of them that the mended function does not reach. */
  readonly unreached?: readonly string[];
  /** Whether the confirmation must warn of a step whose name is unknown. */
  readonly warns?: true;
}

/** `report`: the worker has stored that "charge" is running. `crash`: its lease runs out. */
export type Event = "report" | "cancel" | "shutdown" | "crash" | "expire" | "queued" | "requeue";

const hang = ({ step }: Run) => step("charge", "hangs");
const giveUp = (): Promise<never> => Promise.reject(new Error("No sale."));

const hangWithProgress = (run: Run) => {
  run.progress({ note: "Charging" });
  return hang(run);
};

export const ENDINGS: Readonly<Record<string, Ending>> = {
  "a step throws": { rest: ({ step }) => step("charge", "throws"), story: ["charge failed"] },
  "the handler throws its own error": {
    rest: ({ step }) => step("charge", "throws").catch(giveUp),
    story: ["charge errored", "Attempt 1 failed"],
  },
  "two parallel steps throw": {
    rest: ({ step }) => Promise.all([step("charge", "throws"), step("mail", "throws")]),
    story: ["charge failed", "mail errored"],
    named: ["charge", "mail"],
  },
  "a step throws in every attempt": {
    name: "retried",
    rest: ({ step }) => step("charge", "throws"),
    story: ["charge failed"],
  },
  "the last attempt ends before the step that threw": {
    name: "retried",
    rest: ({ step, job, isMended }) =>
      job.isLastAttempt && !isMended ? giveUp() : step("charge", "throws").catch(giveUp),
    story: ["charge errored", "Attempt 1 errored", "Attempt 2 failed"],
  },
  "a step uses up its own retries": {
    rest: ({ step }) => step("charge", "throws", { maxAttempts: 2 }),
    story: ["charge failed 2 times"],
  },
  "a step awaits its retry, and the job is cancelled": {
    rest: ({ step }) => step("charge", "throws", { maxAttempts: 2, backoff: { hours: 1 } }),
    events: ["queued", "cancel"],
    story: ["charge unfinished"],
  },
  "a step times out": {
    rest: ({ step, isMended }) =>
      step("charge", "hangs", { timeout: { milliseconds: isMended ? 9_000 : 20 } }),
    story: ["charge failed"],
  },
  "a saga undoes its work": {
    rest: ({ step }) =>
      step("charge", "fails").catch(async (error: unknown) => {
        await step("release");
        throw error;
      }),
    story: ["charge error caught", "release done"],
    named: ["charge", "release"],
    unreached: ["release"],
  },
  "a saga's undo step throws": {
    rest: ({ step }) => step("charge", "fails").catch(() => step("release", "throws")),
    story: ["charge error caught", "release failed"],
    named: ["charge", "release"],
    unreached: ["release"],
  },
  "the job times out": {
    name: "timed",
    rest: hang,
    story: ["charge interrupted", "Attempt 1 failed"],
  },
  "the job misses finishWithin": {
    name: "late",
    rest: hang,
    story: ["charge interrupted", "Attempt 1 failed"],
  },
  "the job misses finishWithin while it sleeps": {
    name: "late",
    rest: (run) => run.step("charge").then(() => run.isMended || run.sleep()),
    story: ["charge done", "nap unfinished", "Attempt 1 failed"],
    named: ["charge", "nap"],
    unreached: ["nap"],
  },
  "the job is cancelled in a quick step": {
    rest: hang,
    events: ["cancel"],
    story: ["charge stopped"],
  },
  "the job is cancelled in a slow step, after a progress report": {
    rest: hangWithProgress,
    events: ["report", "cancel"],
    story: ["charge stopped"],
  },
  "a step snoozes, and the job is cancelled": {
    rest: ({ step }) => step("charge", "snoozes"),
    events: ["queued", "cancel"],
    story: ["charge interrupted"],
  },
  "the worker shuts down, and the job is cancelled": {
    rest: hangWithProgress,
    events: ["shutdown", "cancel"],
    story: ["charge interrupted"],
  },
  "the worker dies in a slow step": {
    rest: hang,
    events: ["report", "crash"],
    story: ["charge interrupted", "Attempt 1 lost"],
    warns: true,
  },
  "the worker dies in a quick step": {
    rest: hang,
    events: ["crash"],
    story: ["Attempt 1 lost"],
    named: [],
    warns: true,
  },
  "the worker dies in a quick step, and the job is cancelled": {
    rest: hang,
    events: ["expire", "cancel"],
    story: ["Latest attempt started"],
    named: [],
    warns: true,
  },
  "the worker dies, and the next attempt throws in that step": {
    name: "retried",
    rest: ({ step, job }) => step("charge", job.isLastAttempt ? "throws" : "hangs"),
    events: ["crash"],
    story: ["Attempt 1 lost", "charge failed"],
  },
  "the job fails again after a requeue": {
    rest: ({ step }) => step("charge", "throws").catch(giveUp),
    events: ["requeue"],
    story: ["charge errored", "Attempt 1 errored", "Requeued", "Attempt 1 failed"],
  },
};
