import fc from "fast-check";
import { expect, test } from "vitest";
import { createBacklogEstimate } from "../../../src/features/backlog/enqueue.js";

/** Simulates a database in memory, with processes that enqueue into it sequentially. */
function simulate(maxJobs: number) {
  const world = { jobs: 0, lastId: 0, nowMs: 0, measurements: 0 };
  const limit = { jobs: maxJobs, bytes: undefined, whenFull: "refuse" } as const;
  const start = () => createBacklogEstimate(limit, () => world.nowMs);
  function enqueue(estimate: ReturnType<typeof start>, jobs: number): boolean {
    const { check, recordMeasurement, endReservation } = estimate.begin({ jobs, bytes: 0 });
    const found = typeof check === "object" ? check.jobs : Math.min(world.jobs, maxJobs);
    const isFull = check !== "none" && found + jobs > maxJobs;
    if (check === "measure") {
      world.measurements += 1;
      recordMeasurement({ jobs: found, bytes: 0, isFull, lastId: world.lastId });
    }
    const added = isFull ? 0 : jobs;
    world.jobs += added;
    world.lastId += added;
    endReservation({ jobs: added, bytes: 0 }, isFull ? 0 : world.lastId);
    return !isFull;
  }
  return { world, start, enqueue };
}

test("a queue exceeds its limit on waiting jobs by at most 1% plus one enqueue per process", () => {
  const step = fc.record({
    by: fc.constantFrom(0, 1, 2),
    jobs: fc.integer({ min: 1, max: 10 }),
    ended: fc.constantFrom(0, 0, 0, 0, 7),
    elsewhere: fc.constantFrom(0, 0, 0, 3),
    afterMs: fc.constantFrom(0, 0, 3),
  });
  fc.assert(
    fc.property(fc.array(step, { minLength: 200, maxLength: 200 }), (steps) => {
      const { world, start, enqueue } = simulate(300);
      const processes = [start(), start(), start()] as const;
      let highest = 0;
      let falseRejections = 0;
      for (const { by, jobs, ended, elsewhere, afterMs } of steps) {
        world.jobs = Math.max(world.jobs - ended, 0);
        world.lastId += elsewhere;
        world.nowMs += afterMs;
        if (!enqueue(processes[by], jobs) && afterMs > 0 && world.jobs + jobs <= 300)
          falseRejections += 1;
        highest = Math.max(highest, world.jobs);
      }
      expect(highest).toBeLessThanOrEqual(300 + 3 + 3 * 10);
      expect(falseRejections).toBe(0);
    }),
    { numRuns: 100 },
  );
});

test("runs only two count queries for 20,000 enqueues into a queue limited to 10,000 waiting jobs", () => {
  const { world, start, enqueue } = simulate(10_000);
  const estimate = start();
  for (let n = 0; n < 20_000; n += 1) enqueue(estimate, 1);
  expect(world).toMatchObject({ jobs: 10_000, measurements: 2 });
});

test("counts the waiting jobs only once per 100 enqueues when they stay just below a limit of 10,000", () => {
  const { world, start, enqueue } = simulate(10_000);
  const estimate = start();
  for (let n = 0; n < 1_000; n += 1) {
    world.jobs = 9_999;
    enqueue(estimate, 1);
  }
  expect(world.measurements).toBe(10);
});

test("concurrent enqueues share one query that counts the queue's waiting jobs", () => {
  const estimate = simulate(10_000).start();
  const checks = Array.from({ length: 100 }, () => estimate.begin({ jobs: 1, bytes: 0 }).check);
  expect(checks.filter((check) => check !== "none")).toEqual(["measure"]);
});

test("notices within ten seconds that requeued jobs have filled the queue", () => {
  const { world, start, enqueue } = simulate(50);
  const estimate = start();
  enqueue(estimate, 1);
  Object.assign(world, { jobs: 50, nowMs: 10_000 });
  expect(enqueue(estimate, 1)).toBe(false);
});
