import { eq, sql } from "drizzle-orm";
import { integer, pgTable } from "drizzle-orm/pg-core";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import type { AppDatabase } from "../../../support/drivers.js";
import { createEventSpy } from "../../../support/events.js";

const queue = createQueue({
  jobs: defineJobs({
    onboard: defineJob({ payload: z.null() }),
    double: defineJob({ payload: z.number(), result: z.number() }),
  }),
  messages: { approved: z.object({ signed_by: z.string() }) },
});
const seats = pgTable("seats", { id: integer() });

class Receipt {
  readonly cents: number = 5;
}

/** The expected result of the scenario, on every driver. */
export const EXPECTED_STEPS_RESULT = {
  values: {
    customer: { call_number: 1 },
    bare: undefined,
    raw: undefined,
    both: undefined,
    rows: [{ id: 4 }],
    noRows: [],
    instance: { cents: 5 },
    table: { rows: [], fields: [] },
    approval: { signed_by: 'Zoë "\\' },
    nap: undefined,
    one: 2,
    many: [4, 6],
  },
  seats: [{ id: 1 }, { id: 2 }, { id: 3 }, { id: 4 }],
  errors: [],
};

/**
 * Runs a job with every kind of step. Returns the step values seen by its last run, the rows it
 * inserted and any error events.
 */
export async function runStepsScenario(
  db: AppDatabase["db"],
): Promise<Record<keyof typeof EXPECTED_STEPS_RESULT, unknown>> {
  await db.execute(sql`create table seats (id int)`);
  const spy = createEventSpy();
  let calls = 0;
  let values: unknown;
  await using worker = createWorker({
    queue,
    db,
    pollInterval: { milliseconds: 50 },
    instrumentation: spy.listener,
    handlers: {
      double: ({ payload }) => payload * 2,
      async onboard({ step }) {
        values = {
          customer: await step("customer", () => ({ call_number: ++calls })),
          bare: await step.commit("bare", (tx) => tx.insert(seats).values({ id: 1 })),
          raw: await step.commit("raw", (tx) => tx.execute(sql`select 1`)),
          both: await step.commit("both", async (tx) => [
            await tx.insert(seats).values({ id: 2 }),
            await tx.insert(seats).values({ id: 3 }),
          ]),
          rows: await step.commit("rows", (tx) => tx.insert(seats).values({ id: 4 }).returning()),
          noRows: await step.commit("no rows", (tx) =>
            tx.delete(seats).where(eq(seats.id, 0)).returning(),
          ),
          instance: await step.commit("instance", () => new Receipt()),
          table: await step.commit("table", () => ({
            rows: [] as string[],
            fields: [] as string[],
          })),
          approval: await step.waitFor("approved", "ada"),
          nap: await step.sleep("nap", { seconds: 0.01 }),
          one: await step.job("double", 1),
          many: (await step.jobs("double", [2, 3], { as: "many" })).map(
            (end) => end.status === "done" && end.result,
          ),
        };
      },
    },
  });
  const { id } = await queue.enqueueNow(db, "onboard", null);
  await worker.start();
  await spy.next("job.waits");
  await db.transaction((tx) =>
    queue.send(tx, "approved", "ada", EXPECTED_STEPS_RESULT.values.approval),
  );
  await spy.next("job.done", ({ jobId }) => jobId === id);
  return {
    values,
    seats: await db.select().from(seats).orderBy(seats.id),
    errors: [...spy.all("attempt.errored"), ...spy.all("statement.errored")],
  };
}
