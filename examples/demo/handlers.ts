import { eq } from "drizzle-orm";
import { defineHandlers } from "drizzle-queue/worker";
import type { Database } from "./database.js";
import { drawChart } from "./draw-chart.js";
import { queue } from "./jobs.js";
import { charts, flights, reports } from "./schema.js";

/** The handlers of the worker called `name`. */
export const createHandlers = (db: Database, name: string) =>
  defineHandlers(queue, db, {
    report: async ({ payload, job, commit }) => {
      const startedAt = new Date();
      const [report] = await db.select().from(reports).where(eq(reports.jobId, job.id));
      if (report === undefined) throw new Error(`Job ${job.id} has no report.`);
      const rows = await db.select().from(flights).where(eq(flights.origin, payload.airport));
      const svg = await drawChart(payload.kind, rows);
      // The chart and the job's completion are committed together, or not at all.
      await commit(async (tx) => {
        const made = { worker: name, attempt: job.attempt, startedAt, madeAt: new Date() };
        await tx.insert(charts).values({ reportId: report.id, svg, ...made });
      });
    },
    // A durable function occupies no worker while it waits, and any worker can resume it.
    publish: async ({ step }) => {
      const begunBy = await step("begin", () => name);
      const { by } = await step.waitFor("approved", "charts");
      return { begunBy, approvedBy: by, endedBy: name };
    },
  });
