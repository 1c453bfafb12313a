import {
  createQueue,
  defineJob,
  defineJobs,
  type Instrumentation,
  type Listeners,
  type QueueEvent,
} from "drizzle-queue";
import { createWorker, logEvents } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test, vi } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

const jobs = defineJobs({
  mixed: defineJob({
    payload: z.object({ errors: z.boolean() }),
    maxAttempts: 2,
    backoff: { seconds: 0 },
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/**
 * Runs ten jobs, half of which fail, with the given listeners. Returns the `console.warn` calls.
 */
async function runJobsWith(instrumentation: Listeners): Promise<unknown[][]> {
  const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
  try {
    const queue = createQueue({ jobs, instrumentation });
    await using worker = createWorker({
      queue,
      db: fixture.db,
      pollInterval: { milliseconds: 50 },
      handlers: {
        mixed: ({ payload }) => {
          if (payload.errors) throw new Error("no");
        },
      },
    });
    await worker.start();
    for (let n = 0; n < 10; n += 1)
      await queue.enqueueNow(fixture.db, "mixed", { errors: n % 2 === 0 });
    await waitUntil("all jobs have finished", async () => {
      const rows = await fixture.rows("select from queue_jobs where finished_at is null");
      return rows.length === 0;
    });
    return warn.mock.calls;
  } finally {
    warn.mockRestore();
  }
}

const countOutcomes = () =>
  fixture.rows("select status, attempts, count(*)::int from queue_jobs group by 1, 2 order by 1");
const expected = [
  { status: "done", attempts: 1, count: 5 },
  { status: "failed", attempts: 2, count: 5 },
];

test("a listener that always throws is reported once and does not affect jobs", async () => {
  const warnings = await runJobsWith({
    event() {
      throw new Error("listener");
    },
  });
  expect(await countOutcomes()).toEqual(expected);
  // Once for the queue's events and once for the worker's.
  expect(warnings).toHaveLength(2);
});

test("a listener that always rejects is reported once and does not affect jobs", async () => {
  const warnings = await runJobsWith({
    async event() {
      throw new Error("listener");
    },
  });
  expect(await countOutcomes()).toEqual(expected);
  expect(warnings).toHaveLength(2);
});

test("a listener that never resolves does not block jobs", async () => {
  const warnings = await runJobsWith({
    async event() {
      await new Promise(() => {});
    },
  });
  expect(await countOutcomes()).toEqual(expected);
  expect(warnings).toEqual([]);
});

test("a logger that throws does not affect jobs", async () => {
  const throwEpipe = () => {
    throw new Error("EPIPE");
  };
  await runJobsWith(
    logEvents({ debug: throwEpipe, info: throwEpipe, warn: throwEpipe, error: throwEpipe }),
  );
  expect(await countOutcomes()).toEqual(expected);
});

test("every listener receives every event even if other listeners throw", async () => {
  const received: QueueEvent["type"][][] = [[], []];
  const listeners = received.map(
    (types): Instrumentation => ({
      event({ type }) {
        types.push(type);
        throw new Error("listener");
      },
    }),
  );
  const warnings = await runJobsWith(listeners);
  expect(await countOutcomes()).toEqual(expected);
  expect(received[0]?.filter((type) => type === "job.done")).toHaveLength(5);
  expect(received[1]).toEqual(received[0]);
  expect(warnings).toHaveLength(4);
});

type Around = NonNullable<Instrumentation["around"]>;
const createTracer = (around: Around): Instrumentation => ({ event: () => undefined, around });

test.each<[string, Around, number]>([
  ["never calls run()", () => undefined, 0],
  ["calls run() twice", (work) => void [work.run(), work.run()], 0],
  ["calls run() late", (work) => void setImmediate(() => void work.run()), 0],
  [
    "throws before run()",
    () => {
      throw new Error("tracer");
    },
    2,
  ],
  [
    "rejects after run()",
    async (work) => {
      await work.run();
      throw new Error("tracer");
    },
    2,
  ],
  [
    "passes a non-JSON trace context",
    (work) => void (work.type === "enqueue" && work.run({ traceparent: 1n as never })),
    1,
  ],
])("a tracer that %s does not affect jobs", async (_, around, warnings) => {
  expect(await runJobsWith(createTracer(around))).toHaveLength(warnings);
  expect(await countOutcomes()).toEqual(expected);
});
