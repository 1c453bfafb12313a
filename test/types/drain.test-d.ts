import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createDrain, type DrainResult, nodeListener } from "drizzle-queue/drain";
import pg from "pg";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

const payload = z.object({ n: z.number() });
const queue = createQueue({
  jobs: defineJobs({ report: defineJob({ payload }), mail: defineJob({ payload }) }),
});
const db = drizzle(new pg.Pool());
const maxDuration = { seconds: 55 };
const handlers = { report: () => undefined, mail: () => undefined };

test("a drain is a fetch handler, works with nodeListener, and has a now() method", () => {
  const drain = createDrain({ queue, db, handlers, maxDuration });
  expectTypeOf(drain).toExtend<(request: Request) => Promise<Response>>();
  expectTypeOf(drain.now).toEqualTypeOf<() => Promise<DrainResult>>();
  expectTypeOf(nodeListener(drain)).toBeFunction();
});

test("drain handlers get typed payloads and transactions", () => {
  createDrain({
    queue,
    db,
    maxDuration,
    only: ["report"],
    handlers: {
      report: async ({ payload, commit }) => {
        expectTypeOf(payload).toEqualTypeOf<{ n: number }>();
        await commit((tx) => queue.enqueue(tx, "mail", payload));
      },
    },
  });
});

test("missing or invalid createDrain options do not compile", () => {
  // @ts-expect-error a maximum duration is required
  createDrain({ queue, db, handlers });
  // @ts-expect-error a job has no handler
  createDrain({ queue, db, maxDuration, handlers: { report: () => undefined } });
  // @ts-expect-error no job has this name
  createDrain({ queue, db, maxDuration, handlers, only: ["nope"] });
  const cron = "@daily";
  createDrain({
    queue,
    db,
    maxDuration,
    handlers,
    schedules: {
      good: { job: "report", cron, payload: { n: 1 } },
      // @ts-expect-error the payload's n is a number
      bad: { job: "report", cron, payload: { n: "1" } },
    },
  });
  // @ts-expect-error `authorize` must return a boolean, not a response
  createDrain({ queue, db, maxDuration, handlers, authorize: () => new Response() });
});

test("longestRun takes durations by job name", () => {
  const options = { queue, db, handlers, maxDuration: { minutes: 1 } };
  createDrain({ ...options, longestRun: { report: { seconds: 15 }, mail: undefined } });
  // @ts-expect-error no job has this name
  createDrain({ ...options, longestRun: { nope: { seconds: 15 } } });
  // @ts-expect-error a number has no unit
  createDrain({ ...options, longestRun: { report: 15 } });
});
