/** Runs child jobs in parallel, and continues when all have finished. */
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

const report = defineJob({ payload: z.array(z.string()) });
const page = defineJob({ payload: z.string(), result: z.int() });
export const queue = createQueue({ jobs: { report, page } });
export const handlers = defineHandlers(queue, db, {
  report: async ({ payload, step }) => {
    const pages = await step.jobs("page", payload);
    const counts = pages.map((page) => {
      if (page.status !== "done") throw new FailJob("A page was not counted.");
      return page.result;
    });
    console.log(counts.join(" + "));
  },
  page: ({ payload }) => payload.split(" ").length,
});

// Demo only: delete from here on when you copy this file.
await queue.enqueueNow(db, "report", ["one", "two words", "here are three"]);

// A worker with these handlers prints:
// 1 + 2 + 3
