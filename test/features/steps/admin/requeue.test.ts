import { FailJob } from "drizzle-queue";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { admin, type Handlers, openStepsFixture, queue, type StepsFixture } from "./fixture.js";

const app = {} as StepsFixture;
beforeAll(async () => void Object.assign(app, await openStepsFixture()));
afterEach(() => app.fixture.clear());
afterAll(() => app.fixture.close());

describe("requeueing a job with steps", () => {
  /**
   * Handlers for a two-step job whose second step is a child that fails until the test fixes it.
   */
  const createFixableJob = () => {
    const calls: string[] = [];
    const state = { isFixed: false };
    const handlers: Partial<Handlers> = {
      onboard: async ({ step }) => {
        const first = await step("first", (key) => {
          calls.push(`first ${key}`);
          return calls.length;
        });
        return { first, page: await step.job("page", { n: 5 }) };
      },
      page: async ({ step, payload: { n } }) => {
        await step("inner", () => calls.push("inner"));
        if (!state.isFixed) throw new FailJob("No paper.");
        return n;
      },
    };
    return { calls, state, handlers };
  };

  test("keeps completed steps and requeues the failed child", async () => {
    const { calls, state, handlers } = createFixableJob();
    await using _worker = await app.start(handlers);
    const id = await app.enqueue();
    await app.waitUntilFinished(id, "job.failed");
    state.isFixed = true;
    expect(await admin.requeue(app.fixture.db, id)).toBe("requeued");
    await app.waitUntilFinished(id);
    expect((await admin.getJob(app.fixture.db, id))?.result).toEqual({ first: 1, page: 5 });
    expect(calls.map((call) => call.split(" ")[0])).toEqual(["first", "inner"]);
    expect(await app.fixture.rows("select from queue_jobs")).toHaveLength(2);
  });

  test("enqueues a child again if its row was deleted", async () => {
    const { state, handlers } = createFixableJob();
    await using _worker = await app.start(handlers);
    const id = await app.enqueue();
    await app.waitUntilFinished(id, "job.failed");
    state.isFixed = true;
    await app.fixture.rows("delete from queue_jobs where name = 'page'");
    expect(await admin.requeue(app.fixture.db, id)).toBe("requeued");
    await app.waitUntilFinished(id);
    expect((await admin.getJob(app.fixture.db, id))?.result).toEqual({ first: 1, page: 5 });
  });

  test("keeps the results of children that have been pruned", async () => {
    let isFixed = false;
    await using _worker = await app.start({
      onboard: async ({ step }) => {
        const pages = await step.jobs("page", [{ n: 1 }, { n: 2 }, { n: 3 }]);
        if (pages.some(({ status }) => status !== "done")) throw new FailJob("Not all.");
        return pages.map((page) => page.status === "done" && page.result);
      },
      page: ({ payload: { n } }) => {
        if (n === 2 && !isFixed) throw new FailJob("No paper.");
        return n;
      },
    });
    const id = await app.enqueue();
    await app.waitUntilFinished(id, "job.failed");
    await app.fixture.rows("delete from queue_jobs where status = 'done'");
    isFixed = true;
    expect(await admin.requeue(app.fixture.db, id)).toBe("requeued");
    await app.waitUntilFinished(id);
    expect((await admin.getJob(app.fixture.db, id))?.result).toEqual([1, 2, 3]);
  });

  test("lets a step.waitFor that had timed out receive a message", async () => {
    await using _worker = await app.start({
      onboard: async ({ step }) => {
        const approval = await step.waitFor("approved", "ada", { seconds: 0.05 });
        if (approval === undefined) throw new FailJob("Nobody approved it.");
        return approval;
      },
    });
    const id = await app.enqueue();
    await app.waitUntilFinished(id, "job.failed");
    await app.fixture.db.transaction((tx) => queue.send(tx, "approved", "ada", { by: "bob" }));
    expect(await admin.requeue(app.fixture.db, id)).toBe("requeued");
    await app.waitUntilFinished(id);
    expect((await admin.getJob(app.fixture.db, id))?.result).toEqual({ by: "bob" });
  });

  test("reruns all steps with new idempotency keys given fromStart: true", async () => {
    const { calls, state, handlers } = createFixableJob();
    await using _worker = await app.start(handlers);
    const id = await app.enqueue();
    await app.waitUntilFinished(id, "job.failed");
    state.isFixed = true;
    expect(await admin.requeue(app.fixture.db, id, { fromStart: true })).toBe("requeued");
    await app.waitUntilFinished(id);
    const [first, second, again, last] = calls;
    expect([second, last]).toEqual(["inner", "inner"]);
    expect(again).toMatch(/^first /);
    expect(again).not.toBe(first);
    expect((await admin.listSteps(app.fixture.db, id)).steps.map(({ name }) => name)).toEqual([
      "first",
      "page",
    ]);
  });

  test("rolls back with the caller's transaction", async () => {
    const { handlers } = createFixableJob();
    await using _worker = await app.start(handlers);
    const id = await app.enqueue();
    await app.waitUntilFinished(id, "job.failed");
    const before = await admin.listSteps(app.fixture.db, id);
    const resultsInTx: unknown[] = [];
    const rolledBack = app.fixture.db.transaction(async (tx) => {
      resultsInTx.push(await admin.requeue(tx, id), (await admin.listSteps(tx, id)).steps.at(-1));
      tx.rollback();
    });
    await expect(rolledBack).rejects.toThrow("Rollback");
    expect(resultsInTx).toEqual(["requeued", expect.objectContaining({ endedAt: null })]);
    expect(await admin.listSteps(app.fixture.db, id)).toEqual(before);
    expect((await admin.getJob(app.fixture.db, id))?.status).toBe("failed");
  });

  test("rejects unknown and invalid options", async () => {
    await expect(admin.requeue(app.fixture.db, 1, { anwe: true } as object)).rejects.toMatchObject({
      code: "INVALID_OPTION",
    });
    await expect(
      admin.requeue(app.fixture.db, 1, { fromStart: "yes" } as object),
    ).rejects.toMatchObject({
      code: "INVALID_OPTION",
    });
  });
});
