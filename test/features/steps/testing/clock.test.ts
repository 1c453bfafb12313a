import { SnoozeJob } from "drizzle-queue";
import { createTestSteps, runBatch, runHandler } from "drizzle-queue/testing";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { type Onboard, payload, queue } from "./onboarding-fixture.js";

const DAY_MS = 86_400_000;
const START_MS = Date.UTC(2031, 0, 1);

let steps = createTestSteps(queue);
beforeEach(() => {
  vi.useFakeTimers({ toFake: ["Date"], now: START_MS });
  steps = createTestSteps(queue);
});
afterEach(() => void vi.useRealTimers());

const run = (onboard: Onboard, overrides: object = {}) =>
  runHandler({ queue, name: "onboard", payload, handlers: { onboard }, steps, ...overrides });
const elapsedMs = (): number => Date.now() - START_MS;
const returnElapsedMs: Onboard = () => `${elapsedMs()}`;

describe("the simulated clock of createTestSteps", () => {
  test("shifts every use of Date inside the handler, and restores Date afterwards", async () => {
    const before = Date;
    steps.pass({ days: 2 });
    const expectedDate = new Date(START_MS + 2 * DAY_MS);
    const outcome = await run(async ({ step, job }) => {
      class Moment extends Date {}
      expect([new Date(), new Date(Date.now()), new Date(new Moment())]).toEqual([
        expectedDate,
        expectedDate,
        expectedDate,
      ]);
      expect([Date(), new Date(0).getTime()]).toEqual([expectedDate.toString(), 0]);
      expect([new Moment() instanceof Moment, expectedDate instanceof Date]).toEqual([true, true]);
      expect(job.createdAt.getTime()).toBe(START_MS);
      return step("inside", () => `${elapsedMs()}`);
    });
    expect(outcome).toMatchObject({ result: `${2 * DAY_MS}` });
    expect([Date, elapsedMs()]).toEqual([before, 0]);
  });

  test("works without fake timers, and keeps date.constructor equal to Date", async () => {
    vi.useRealTimers();
    const before = new Date();
    steps.pass({ days: 2 });
    const outcome = await run(() => {
      expect(before.constructor).toBe(Date);
      return `${Math.round((Date.now() - before.getTime()) / DAY_MS)}`;
    });
    expect(outcome).toMatchObject({ result: "2" });
    expect(before.constructor).toBe(Date);
  });

  test("is separate for each concurrent job and does not affect the test", async () => {
    const other = createTestSteps(queue);
    steps.pass({ days: 1 });
    other.pass({ days: 2 });
    let open = (): void => {};
    const gate = new Promise<void>((resolve) => {
      open = resolve;
    });
    const slow = run(() => gate.then(() => `${elapsedMs()}`));
    expect(await run(returnElapsedMs, { steps: other })).toMatchObject({ result: `${2 * DAY_MS}` });
    expect(elapsedMs()).toBe(0);
    open();
    expect(await slow).toMatchObject({ result: `${DAY_MS}` });
  });

  test("ends a sleep until a date computed from the simulated time", async () => {
    const onboard: Onboard = async ({ step }) => {
      await step.sleep("trial", { days: 14 });
      await step.sleep("grace", new Date(Date.now() + DAY_MS));
      return `${elapsedMs()}`;
    };
    await run(onboard);
    steps.pass({ days: 14 });
    expect(await run(onboard)).toEqual({ kind: "wait", dueInMs: DAY_MS });
    steps.pass({ days: 1 });
    expect(await run(onboard)).toMatchObject({ result: `${15 * DAY_MS}` });
  });

  test("advances by the job's delay, retry backoff and snooze", async () => {
    const observed: number[] = [];
    const onboard: Onboard = () => {
      observed.push(elapsedMs());
      throw observed.length === 1
        ? new Error("Not yet.")
        : new SnoozeJob({ delay: { milliseconds: 500 } });
    };
    for (let nth = 0; nth < 3; nth += 1) await run(onboard, { options: { delay: { seconds: 5 } } });
    expect(observed).toEqual([5_000, 6_000, 6_500]);
  });

  test.for([
    { options: { delay: { seconds: 3 } }, result: "child at 3000" },
    { options: { runAt: new Date(START_MS + 8 * DAY_MS) }, result: `late at ${8 * DAY_MS}` },
  ])(
    "advances to a delayed child job's due time when that child finishes ($result)",
    async ({ options, result }) => {
      const onboard: Onboard = async ({ step }) => {
        const child = step.job("refund", payload, options).then(() => "child");
        const late = step.sleep("limit", { days: 7 }).then(() => "late");
        return `${await Promise.race([child, late])} at ${elapsedMs()}`;
      };
      await run(onboard);
      steps.endJob("refund");
      expect(await run(onboard)).toMatchObject({ result });
    },
  );

  test.for([
    { before: 6, after: 2, result: "bob" },
    { before: 8, after: 1, result: "nobody" },
  ])(
    "a message sent on day $before is received only if the wait's seven-day timeout has not expired",
    async (testCase) => {
      const onboard: Onboard = async ({ step }) =>
        (await step.waitFor("approved", "ada", { days: 7 }))?.by ?? "nobody";
      await run(onboard);
      steps.pass({ days: testCase.before });
      steps.send("approved", "ada", { by: "bob" });
      steps.pass({ days: testCase.after });
      expect(await run(onboard)).toMatchObject({ result: testCase.result });
    },
  );
});

test("a step's idempotency key is the same in every attempt of a job, but differs between jobs", async () => {
  const observed: string[] = [];
  const onboard: Onboard = ({ step, job }) =>
    step("card", (key): string => {
      observed.push(`${key} ${job.createdAt.getTime()}`);
      throw new Error("No answer.");
    });
  await run(onboard);
  await run(onboard, { steps: createTestSteps(queue) });
  vi.setSystemTime(START_MS + 5);
  await run(onboard);
  expect(observed[2]).toBe(observed[0]);
  expect(observed[1]).not.toBe(observed[0]);
});

test("a lost lease uses up an attempt", async () => {
  await run(() => "", { abort: "LEASE_LOST" });
  expect(await run(({ job }) => `${job.attempt}`)).toMatchObject({ result: "2" });
});

describe("the jobId option", () => {
  const returnJobId: Onboard = ({ job }) => `${job.id}`;

  test("sets the job's id, and children get the following ids", async () => {
    expect(await run(returnJobId, { steps: undefined, jobId: 7 })).toMatchObject({ result: "7" });
    steps = createTestSteps(queue, { jobId: 2 });
    const onboard: Onboard = async ({ step, job }) =>
      `${job.id} ${(await step.job("charge", payload)).receipt}`;
    await run(onboard);
    expect(steps.jobs).toMatchObject([{ id: 3 }]);
    steps.endJob("charge", { receipt: "r" });
    expect(await run(onboard)).toMatchObject({ result: "2 r" });
  });

  test("must be a positive integer and cannot change after the first run", async () => {
    await run(returnJobId, { jobId: 7 });
    expect(await run(returnJobId)).toMatchObject({ result: "7" });
    await expect(run(returnJobId, { jobId: 8 })).rejects.toThrow("jobId must be 7");
    await expect(run(returnJobId, { steps: undefined, jobId: 0 })).rejects.toThrow("jobId must be");
    expect(() => createTestSteps(queue, { jobId: 1.5 })).toThrow("jobId must be");
  });

  test("runBatch accepts one distinct id per job in jobIds", async () => {
    const batch = (jobIds: readonly number[]) =>
      runBatch({
        queue,
        name: "page",
        payloads: [{ url: "a" }, { url: "b" }],
        handlers: { page: { batch: { max: 2 }, run: ({ jobs }) => jobs.map(({ job }) => job.id) } },
        jobIds,
      });
    expect(await batch([9, 4])).toMatchObject([{ result: 9 }, { result: 4 }]);
    for (const wrong of [[9], [9, 9], [9, 0]])
      await expect(batch(wrong)).rejects.toThrow("runBatch(): jobIds");
  });
});
