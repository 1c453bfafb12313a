/** Runs one job to its end in the test kit, on a worker or on a drain, with the same report. */
import { createQueue, defineJob, type QueueEvent } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { z } from "zod";
import type { Fixture } from "../../support/fixture.js";

export interface Settings {
  readonly maxAttempts?: number;
  readonly backoff?: (attempt: number) => number;
  readonly retryIf?: (error: unknown) => boolean;
  readonly errorClasses?: NonNullable<Parameters<typeof createQueue>[0]["errorClasses"]>;
}

export const createPayQueue = ({ errorClasses, ...job }: Settings = {}) =>
  createQueue({
    jobs: { pay: defineJob({ payload: z.null(), maxAttempts: 3, backoff: () => 0, ...job }) },
    errorClasses,
  });

export type Handler = HandlerFor<ReturnType<typeof createPayQueue>, "pay", Fixture["db"]>;
export type Step = Parameters<Handler>[0]["step"];

export interface Report {
  /** `done`, or the code or name of the job's error, and its message. */
  readonly end: string;
  readonly retries: number;
  readonly warnings: readonly string[];
}

export type Runner = (handler: Handler, settings?: Settings) => Promise<Report>;

const describeError = (error: unknown): string => {
  const { name, code = name, message } = Object(error);
  return `${code}: ${message}`;
};

export const inKit: Runner = async (pay, settings) => {
  const queue = createPayQueue(settings);
  const job = { queue, name: "pay", payload: null, steps: createTestSteps(queue) } as const;
  const warnings: string[] = [];
  for (let retries = 0; ; job.steps.pass({ days: 1 })) {
    const outcome = await runHandler({ ...job, handlers: { pay: pay as never } });
    warnings.push(...(outcome.warnings ?? []).map(({ type, step }) => `${type} ${step}`));
    if (outcome.kind === "retry") retries += 1;
    if (outcome.kind === "done") return { end: "done", retries, warnings };
    if (outcome.kind === "fail") return { end: describeError(outcome.error), retries, warnings };
  }
};

type Config = Parameters<typeof createWorker>[0];

const inDatabase =
  (
    db: Fixture["db"],
    run: (config: Config, hasEnded: () => boolean, ended: Promise<void>) => Promise<void>,
  ): Runner =>
  async (pay, settings) => {
    const queue = createPayQueue(settings);
    const report = { end: "", retries: 0, warnings: [] as string[] };
    let resolve = (): void => {};
    const ended = new Promise<void>((done) => (resolve = done));
    const event = (each: QueueEvent): void => {
      if ("step" in each && "advice" in each) report.warnings.push(`${each.type} ${each.step}`);
      if (each.type === "attempt.errored") report.retries += 1;
      if (each.type === "job.failed") report.end = describeError(each.error);
      if (each.type === "job.done") report.end = "done";
      if (report.end !== "") resolve();
    };
    await queue.enqueueNow(db, "pay", null);
    const config = { queue, db, handlers: { pay }, instrumentation: { event } };
    await run(config as never, () => report.end !== "", ended);
    return report;
  };

export const onWorker = (db: Fixture["db"]): Runner =>
  inDatabase(db, async (config, _, ended) => {
    await using worker = createWorker({ ...config, pollInterval: { milliseconds: 50 } });
    await worker.start();
    await ended;
  });

export const onDrain = (db: Fixture["db"]): Runner =>
  inDatabase(db, async (config, hasEnded) => {
    const limits = { maxDuration: { minutes: 5 }, longestRun: { pay: { seconds: 1 } } };
    const drain = createDrain({ ...config, ...limits } as never);
    while (!hasEnded()) await drain.now();
  });

export const listRunners = (db: Fixture["db"]): [name: string, Runner][] => [
  ["the test kit", inKit],
  ["a worker", onWorker(db)],
  ["a drain", onDrain(db)],
];

/** Ends the run, so that the rest of the handler is a replay. */
export const nap = (step: Step, name = "nap") => step.sleep(name, { milliseconds: 30 });
