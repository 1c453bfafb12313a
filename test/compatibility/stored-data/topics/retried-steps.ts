import { expect } from "vitest";
import { z } from "zod";
import { type Deployment, defineTopic } from "../topic.js";

/** Runs the due orders, whose card is always declined. Returns the steps that ran. */
async function runOrders({ release, db }: Deployment, queue: ReturnType<typeof createOrderApp>) {
  const ran: string[] = [];
  await release.testing.drainJobs({
    queue,
    db,
    handlers: {
      async order({ step }) {
        const declined = Object.assign(new Error("Declined"), { intent: { id: "pi_7" } });
        await step("card", () => (ran.push("card"), Promise.reject(declined))).catch((error) =>
          step("invoice", () => void ran.push(`invoice ${error.intent.id}`)),
        );
      },
    },
  });
  return ran;
}

const createOrderApp = ({ release: { queue } }: Deployment) =>
  queue.createQueue({
    jobs: {
      order: queue.defineJob({
        payload: z.null(),
        queue: "retried-steps",
        maxAttempts: 2,
        backoff: { days: 1 },
      }),
    },
  });

export const retriedSteps = defineTopic({
  title: "a step that is retried before its fallback",
  since: "0.15.0",
  async write(writer) {
    const queue = createOrderApp(writer);
    const { id } = await queue.enqueueNow(writer.db, "order", null);
    await runOrders(writer, queue);
    return { id };
  },
  tests: {
    async "it gets its remaining attempt, and then falls back"(upgraded, { id }) {
      const queue = createOrderApp(upgraded);
      await upgraded.release.admin.createAdmin({ queue }).runNow(upgraded.db, id);
      expect(await runOrders(upgraded, queue)).toEqual(["card", "invoice pi_7"]);
    },
  },
});
