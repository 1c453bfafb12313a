import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, FailJob, SnoozeJob } from "drizzle-queue";
import type { WorkerOptions } from "drizzle-queue/worker";
import { z } from "zod";

const DAY = { days: 1 };

const payload = z.object({ key: z.string().default("a"), n: z.number().default(0) });
const keyOf = ({ key }: z.output<typeof payload>): string => key;
const keyed = { payload, queue: "legacy", limitKey: keyOf } as const;

/** The app whose jobs the dumps of 0.2.0 and 0.3.0 hold in the format of 0.2.0. */
export const app = createQueue({
  jobs: {
    solo: defineJob({ payload, queue: "legacy" }),
    fair: defineJob(keyed),
    inOrder: defineJob({ ...keyed, orderingKey: keyOf }),
    merged: defineJob({ ...keyed, orderingKey: keyOf, debounce: { delay: DAY, maxDelay: DAY } }),
    durable: defineJob({ ...keyed, backoff: DAY }),
    dated: defineJob({ payload, queue: "calendar" }),
    datedFair: defineJob({ ...keyed, queue: "calendar" }),
    datedParent: defineJob({ payload, queue: "legacy" }),
  },
  limits: { legacy: { perKey: { running: 1 } }, calendar: { perKey: { running: 1 } } },
  messages: { wake: z.string() },
});

type Handlers = WorkerOptions<
  typeof app.jobs,
  NodePgDatabase,
  keyof typeof app.jobs,
  typeof app.messages
>["handlers"];

/** `log` gets what the handlers have done, such as `fair a 1`. */
export function createHandlers(log: string[]): Handlers {
  const note = (context: { job: { name: string }; payload: z.output<typeof payload> }): void =>
    void log.push(`${context.job.name} ${context.payload.key} ${context.payload.n}`);
  const decline = (): void => {
    log.push("card");
    throw new Error("Declined.");
  };
  const interrupt = (key: string): void => {
    if (key === "retry") throw new Error("Not now.");
    if (key === "snooze") throw new SnoozeJob({ delay: DAY });
    if (key === "fail" && !log.includes("mended")) throw new FailJob("Never.");
  };
  return {
    solo: note,
    fair: note,
    inOrder: note,
    merged: note,
    dated: note,
    datedFair: note,
    /** The payload's `key` selects what happens after the first step. */
    async durable({ payload: { key, n }, step }) {
      await step("first", () => void log.push(`first ${key}`));
      interrupt(key);
      if (key === "sleep") await step.sleep("nap", { days: 1 });
      if (key === "message") await step.waitFor("wake", `${n}`, { days: 1 });
      if (key === "children") await step.job("solo", { key }, { delay: DAY });
      if (key === "keyed child")
        await step.job("solo", { key }, { delay: DAY, idempotencyKey: key });
      if (key === "falls back") {
        await step("card", decline).catch(() => step("invoice", () => void log.push("invoice")));
        for (const day of [1, 2, 3]) await step.sleep(`day ${day}`, { days: 1 });
      }
      log.push(`last ${key}`);
    },
    async datedParent({ payload: { key }, step }) {
      await step.job("dated", { key }, { runAt: new Date(key) });
    },
  };
}
