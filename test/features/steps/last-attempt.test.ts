import { inspect } from "node:util";
import { FailJob } from "drizzle-queue";
import { describe, expect, test } from "vitest";
import { type Flow, useFlows } from "./fixture.js";

const app = useFlows();

type Context = Pick<Parameters<Flow>[0], "job" | "step" | "commit">;

/**
 * Runs a job with three attempts. Its "ship" step throws three times, and would succeed on a
 * fourth.
 *
 * @returns The job's final status and the side effects that ran.
 */
async function runOrder(flow: (context: Context, orderSteps: OrderSteps) => Promise<unknown>) {
  const effects: string[] = [];
  let tries = 0;
  await using _worker = await app.start(({ job, step, commit }) =>
    flow(
      { job, step, commit },
      {
        ship: () =>
          step("ship", () => {
            tries += 1;
            if (tries <= 3) throw new Error("No carrier.");
            effects.push("ship");
          }),
        act: (name) => step(name, () => void effects.push(name)),
      },
    ),
  );
  const id = await app.enqueue("ada", "retried");
  const findFinalEvent = () =>
    [...app.fixture.spy.all("job.done"), ...app.fixture.spy.all("job.failed")].find(
      ({ jobId }) => jobId === id,
    );
  await expect.poll(findFinalEvent, { interval: 10 }).toBeDefined();
  return { status: (await app.fixture.job(id))?.status, effects };
}

interface OrderSteps {
  readonly ship: () => Promise<unknown>;
  readonly act: (name: string) => Promise<unknown>;
}

test("a step's FailJob that leads to a cleanup step is reported as the first attempt", async () => {
  const { status, effects } = await runOrder(async ({ step }, { act }) => {
    try {
      await step("ship", () => Promise.reject(new FailJob("No address.")));
    } finally {
      await act("unpack");
    }
  });
  const { attempt } = app.fixture.spy.all("job.failed").at(-1) ?? {};
  expect([status, effects, attempt]).toEqual(["failed", ["unpack"], 1]);
});

test("a FailJob after a step has used all attempts is reported as the last attempt", async () => {
  await runOrder((_, { ship, act }) =>
    ship().catch(async (cause) => {
      await act("refund");
      throw new FailJob("Refunded.", { cause });
    }),
  );
  expect(app.fixture.spy.all("job.failed").at(-1)?.attempt).toBe(3);
});

test("finishing a new step resets job.attempt to 1, including in later serialized copies of `job`", async () => {
  const snapshots: unknown[] = [];
  await using _worker = await app.start(async ({ job, step }) => {
    if (job.attempt < 3) throw new Error("Not yet.");
    const before = { ...job };
    await step("progress", () => undefined);
    snapshots.push(
      before,
      job,
      JSON.parse(JSON.stringify(job)),
      structuredClone(job),
      inspect(job),
    );
  });
  await app.result(await app.enqueue("ada", "retried"));
  const [before, job, json, clone, inspected] = snapshots;
  const after = { attempt: 1, isLastAttempt: false };
  expect(before).toMatchObject({ attempt: 3, isLastAttempt: true });
  expect(job).toStrictEqual({ ...(before as object), ...after });
  expect([json, clone]).toMatchObject([after, after]);
  expect(inspected).toContain("isLastAttempt: false");
});

describe("a handler that compensates in its last attempt", () => {
  const refunded = { status: "failed", effects: ["refund"] };

  test("gets no extra attempts from the compensating step", async () => {
    const outcome = await runOrder(({ job }, { ship, act }) =>
      ship().catch(async (error: unknown) => {
        if (job.isLastAttempt) await act("refund");
        throw error;
      }),
    );
    expect(outcome).toEqual(refunded);
    expect(app.fixture.spy.all("job.failed")).toMatchObject([{ attempt: 3 }]);
  });

  test("is not retried if it compares attempt with maxAttempts and throws a new error", async () => {
    const outcome = await runOrder(({ job }, { ship, act }) =>
      ship().catch(async () => {
        if (job.attempt === job.maxAttempts) await act("refund");
        throw new Error("Not shipped.");
      }),
    );
    expect(outcome).toEqual(refunded);
  });

  test("is not retried if it read isLastAttempt before the step threw", async () => {
    const outcome = await runOrder(({ job: { isLastAttempt } }, { ship, act }) =>
      ship().catch(async (error: unknown) => {
        if (isLastAttempt) await act("refund");
        throw error;
      }),
    );
    expect(outcome).toEqual(refunded);
  });

  test("sees isLastAttempt stay true across several compensating steps and a wait", async () => {
    const outcome = await runOrder(({ job, step }, { ship, act }) =>
      ship().catch(async (error: unknown) => {
        if (job.isLastAttempt) await act("restock");
        if (job.isLastAttempt) await step.job("child", "mail");
        if (job.isLastAttempt) await act("refund");
        throw error;
      }),
    );
    expect(outcome).toEqual({ status: "failed", effects: ["restock", "refund"] });
  });
});

test("after the handler recovers from an error in its last attempt, a later failing step is retried", async () => {
  const lastAttemptFlags: boolean[] = [];
  const outcome = await runOrder(async ({ job, step }, { ship, act }) => {
    await ship().catch((error: unknown) => {
      if (!job.isLastAttempt) throw error;
      return act("refund");
    });
    await step.job("child", "mail");
    await step("close", () => {
      if (lastAttemptFlags.push(job.isLastAttempt) === 1) throw new Error("Not yet.");
    });
  });
  expect(outcome).toEqual({ status: "done", effects: ["refund"] });
  expect(lastAttemptFlags).toEqual([false, false]);
});

test("a step in `finally` gives no extra attempts to the step before it", async () => {
  const outcome = await runOrder(async (_context, { ship, act }) => {
    try {
      await ship();
    } finally {
      await act("note");
    }
  });
  expect(outcome).toEqual({ status: "failed", effects: ["note"] });
});

test("a failed commit after the handler has recovered in its last attempt is retried", async () => {
  let commits = 0;
  const outcome = await runOrder(async ({ job, commit }, { ship, act }) => {
    await ship().catch((error: unknown) =>
      job.isLastAttempt ? act("refund") : Promise.reject(error),
    );
    await commit(() => ((commits += 1) === 1 ? Promise.reject(new Error("Not yet.")) : null));
  });
  expect(outcome).toEqual({ status: "done", effects: ["refund"] });
});
