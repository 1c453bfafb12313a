/**
 * The app for the screenshots of a run. It writes reports on customer documents; timers stand in for
 * external services.
 */
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, FailJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";

/** The state that a report is in when the screenshots are taken. */
const targetState = z.enum(["done", "failed", "waiting", "running"]);
export type TargetState = z.output<typeof targetState>;
/** The target state of each report, by topic. */
export const REPORTS: Readonly<Record<string, TargetState>> = {
  "Churn in the third quarter": "done",
  "Supplier risks": "failed",
  "Prices for next year": "waiting",
  "What customers ask for": "running",
};

export const queue = createQueue({
  jobs: defineJobs({
    "write-report": defineJob({
      payload: z.object({ topic: z.string() }),
      result: z.object({ url: z.string() }),
      output: z.string(),
      queue: "reports",
      maxAttempts: 1,
    }),
    summarize: defineJob({
      payload: z.object({ file: z.string() }),
      result: z.object({ words: z.int() }),
      queue: "reports",
    }),
  }),
  messages: { approved: z.object({ by: z.string() }) },
  context: { schema: z.object({ tenant: z.string() }).optional(), tenant: ({ tenant }) => tenant },
});

/** Replaces the local project path in a stack trace, to keep it out of the screenshots. */
function anonymizeStack(error: Error): Error {
  error.stack = error.stack?.replaceAll(process.cwd(), "/app") ?? "";
  return error;
}

const resolveAfter = <T>(ms: number, value: T): Promise<T> => sleep(ms, value);

const TEXT =
  "Most of the 1,284 accounts ask for the same three things: exports that run by themselves, roles for guests, and a search that finds old reports. The 37 that left named exports first.";

const FILES = ["interviews", "tickets", "survey", "contracts", "usage", "scan-0042"];

/** @param screenshotsDone Jobs that must appear as running wait for this promise. */
export const createHandlers = (
  db: NodePgDatabase<Record<string, unknown>>,
  screenshotsDone: Promise<void>,
) => {
  const tried = new Set<string>();
  const isFirstTry = (what: string): boolean => !tried.has(what) && tried.add(what).has(what);

  return defineHandlers(queue, db, {
    "write-report": async ({ job, payload: { topic }, step, log }) => {
      const files = await step("find documents", () =>
        resolveAfter(
          450,
          FILES.map((name) => `${name}.pdf`),
        ),
      );
      log.info("Found the documents", { count: files.length });
      const query = async () => {
        log.info("Asking the warehouse", { table: "accounts" });
        await sleep(600);
        if (isFirstTry(topic)) throw anonymizeStack(new Error("The warehouse answered 503"));
        return { accounts: 1_284, churned: 37, quarter: "Q3" };
      };
      await Promise.all([
        step("search the web", () => resolveAfter(1_300, { sources: 14 })),
        step("query the warehouse", query, { maxAttempts: 3, backoff: { seconds: 0.7 } }),
      ]);
      await step.jobs(
        "summarize",
        files.map((file) => ({ file })),
      );
      await step("draft an outline", () =>
        resolveAfter(900, ["Summary", "Findings", "What to do next"]),
      );
      await step.waitFor("approved", topic, { days: 3, as: "approval" });
      await step("write the report", async (_key, { output }) => {
        log.info("Calling the model", { model: "large" });
        for (const word of TEXT.split(/(?<= )/)) output.write(await resolveAfter(30, word));
        if (REPORTS[topic] === "failed")
          throw anonymizeStack(new Error("The model has closed the connection"));
        if (REPORTS[topic] === "running") await screenshotsDone;
      });
      return step("publish", () =>
        resolveAfter(300, { url: `https://example.com/reports/${job.id}` }),
      );
    },
    summarize: async ({ payload: { file } }) => {
      await sleep(file.length * 90);
      if (file.startsWith("scan")) throw anonymizeStack(new FailJob(`${file} has no text`));
      return { words: file.length * 17 };
    },
  });
};
