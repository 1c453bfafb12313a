import { expect } from "vitest";
import { z } from "zod";
import { type Deployment, defineTopic } from "../topic.js";

function open({ release, db }: Deployment) {
  const { createQueue, defineJob, failedJob } = release.queue;
  const common = { payload: z.null(), queue: "parcels" };
  const queue = createQueue({
    jobs: {
      deliver: defineJob({ ...common, finishWithin: { days: 2 }, whenFailed: "recall" }),
      recall: defineJob({ ...common, payload: failedJob(z.null()) }),
      label: defineJob({ ...common, backoff: { days: 1 } }),
    },
  });
  const seen = { recalls: [] as unknown[], sizes: [] as number[] };
  const run = (isUpgraded: boolean) =>
    release.testing.drainJobs({
      queue,
      db,
      runsScheduled: isUpgraded,
      handlers: {
        async deliver({ step }) {
          await step("load", () => "van 3");
          await step.sleep("drive", { days: 3 });
        },
        recall: ({ payload: { error, steps } }) => void seen.recalls.push([error.code, steps]),
        label: {
          batch: { max: 10 },
          run({ jobs }) {
            seen.sizes.push(jobs.length);
            if (!isUpgraded) throw new Error("The printer is down.");
          },
        },
      },
    });
  return { queue, seen, run };
}

export const deadlinesAndBatches = defineTopic({
  title: "a function with a deadline, and a batch that awaits its retry",
  since: "0.15.0",
  async write(writer) {
    const { queue, run } = open(writer);
    for (const name of ["deliver", "label", "label", "label"] as const)
      await queue.enqueueNow(writer.db, name, null);
    await run(false);
    return null;
  },
  tests: {
    async "the batch is retried whole, and the function fails with its steps"(upgraded) {
      const { seen, run } = open(upgraded);
      await run(true);
      expect(seen).toEqual({
        sizes: [3],
        recalls: [["FINISH_DEADLINE_MISSED", [{ name: "load", value: "van 3" }]]],
      });
    },
  },
});
