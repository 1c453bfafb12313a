import { FailJob } from "drizzle-queue";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { describe, expect, test } from "vitest";
import { queue, useFlows } from "../../features/steps/fixture.js";

const app = useFlows();

type RetriedHandler = HandlerFor<typeof queue, "retried", typeof app.fixture.db>;
type Around = NonNullable<Parameters<typeof createWorker>[0]["around"]>;

const fail = (): never => {
  throw new Error("No.");
};

/**
 * Each job has three attempts. A case lists a handler factory, the expected `attempt` and
 * `isLastAttempt` each time `run` rejects, and the final outcome.
 */
const CASES: Record<string, [() => RetriedHandler, string[], "done" | "fail"]> = {
  "a plain handler": [() => fail, ["1 false", "2 false", "3 true"], "fail"],
  FailJob: [() => () => Promise.reject(new FailJob("No.")), ["1 true"], "fail"],
  "a step that fails in its last try": [
    () => (run) => run.step("card", fail, { maxAttempts: 1 }),
    ["1 true"],
    "fail",
  ],
  "a step that resets the attempts in the last one": [
    () => {
      let runs = 0;
      return async ({ step }) => {
        runs += 1;
        await step("card", () => runs < 3 && fail());
        await step("ship", () => runs < 4 && fail());
      };
    },
    ["1 false", "2 false", "1 false"],
    "done",
  ],
  "a function that gives up after a refund and a wait": [
    () =>
      ({ step, job }) =>
        step("ship", fail).catch(async (error: unknown) => {
          if (job.isLastAttempt) await step("refund", () => undefined);
          if (job.isLastAttempt) await step.sleep("settle", { milliseconds: 100 });
          throw error;
        }),
    ["1 false", "2 false", "3 true"],
    "fail",
  ],
};

describe.each(Object.entries(CASES))(
  "isLastAttempt in the around hook: %s",
  (_, [create, expected, kind]) => {
    const recordAttempts =
      (attempts: string[]): Around =>
      ({ job, jobs }, run) =>
        run().catch((error: unknown) => {
          expect(jobs).toEqual([job]);
          attempts.push(`${job.attempt} ${job.isLastAttempt}`);
          throw error;
        });

    test("a worker sets it to true only if the error fails the job permanently", async () => {
      const attempts: string[] = [];
      const { db, spy } = app.fixture;
      await using worker = createWorker({
        queue,
        db,
        pollInterval: { milliseconds: 50 },
        instrumentation: spy.listener,
        around: recordAttempts(attempts),
        handlers: { flow: fail, hurried: fail, child: fail, ordered: fail, retried: create() },
      });
      await worker.start();
      await app.enqueue("ada", "retried");
      await spy.next(kind === "done" ? "job.done" : "job.failed");
      expect(attempts).toEqual(expected);
    });

    test("is true only if the error fails the job, in runHandler", async () => {
      const attempts: string[] = [];
      const steps = createTestSteps(queue);
      const handlers = { retried: create() };
      const job = { queue, db: app.fixture.db, name: "retried", payload: "ada" } as const;
      const run = () => runHandler({ ...job, around: recordAttempts(attempts), handlers, steps });
      let outcome = await run();
      for (; outcome.kind === "retry" || outcome.kind === "wait"; outcome = await run())
        steps.pass({ seconds: 1 });
      expect([attempts, outcome.kind]).toEqual([expected, kind]);
    });
  },
);
