import { createQueue, type DoneStep, defineJob, type FailedJob, failedJob } from "drizzle-queue";
import type { Schedules } from "drizzle-queue/scheduler";
import { defineHandlers } from "drizzle-queue/worker";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

const payload = z.string();
const finishWithin = { hours: 1 };
const queue = createQueue({
  jobs: {
    ship: defineJob({ payload, finishWithin, gather: { seconds: 5 }, whenFailed: "undo" }),
    undo: defineJob({ payload: failedJob(payload) }),
  },
});
declare const db: Parameters<typeof queue.enqueueNow>[0];

test("finishWithin and gather take durations", () => {
  // @ts-expect-error A number has no unit.
  defineJob({ payload, finishWithin: 60 });
  // @ts-expect-error A number has no unit.
  defineJob({ payload, gather: 5 });
  expectTypeOf(queue.enqueueNow(db, "ship", "a", { finishWithin })).resolves.toHaveProperty("id");
  // @ts-expect-error Only a definition has it.
  void queue.enqueueNow(db, "ship", "a", { gather: { seconds: 5 } });
  const schedules: Schedules<typeof queue.jobs> = {
    // @ts-expect-error A scheduled job takes its deadline from its definition.
    nightly: { job: "ship", payload: "a", cron: "0 3 * * *", options: { finishWithin } },
  };
  expectTypeOf(schedules).not.toBeAny();
});

test("a follow-up always gets steps, although a test need not pass them", () => {
  defineHandlers(queue, {
    ship: () => undefined,
    undo: ({ payload: { steps } }) => void expectTypeOf(steps).toExtend<readonly DoneStep[]>(),
  });
  const error = { name: "Error", message: "No.", code: null };
  const failed: FailedJob = { id: 1, name: "ship", attempts: 1, payload: "a", error };
  void queue.enqueueNow(db, "undo", failed);
});
