import { setTimeout as pause } from "node:timers/promises";
import { FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import pg from "pg";
import { describe, expect, test, vi } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { expiredJobs, type JobsToPrune } from "../../../src/engine/prune/sql.js";
import { CHILDREN_TO_PRUNE } from "../../../src/features/steps/sql/children.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import { type Flow, queue, useFlows } from "./fixture.js";

const app = useFlows();
const admin = createAdmin({ queue });
const ONE_HOUR_DELAY = { delay: { hours: 1 } };

/** Runs a handler until it suspends, then stops the worker. Returns the job's id. */
async function runUntilSuspended(flow: Flow): Promise<number> {
  await using _worker = await app.start(flow);
  const id = await app.enqueue();
  await app.fixture.spy.next("job.waits");
  return id;
}

const finishChildren = (result: string) =>
  app.fixture.rows(`update queue_jobs set status = 'done', outcome = 'done', finished_at = now(), result = ${result}
    where name = 'child' returning id::int`);

test("a step value has the same key order on the first run and on replay", async () => {
  await using _worker = await app.start(async ({ step }) => {
    const users = Object.keys(await step("load", () => ({ charlotte: 1, bob: 2 })));
    const outcomes = await step.jobs("child", users);
    return outcomes.map((outcome, at) =>
      [users[at], outcome.status === "done" && outcome.result].join(),
    );
  });
  expect(await app.result(await app.enqueue())).toEqual(["bob,bob", "charlotte,charlotte"]);
});

test("a step result that is too large to store fails the job without a retry", async () => {
  const call = vi.fn<() => string>(() => "x".repeat(1_100_000));
  await using _worker = await app.start(({ step }) => step("a", call));
  expect(await app.error(await app.enqueue("ada", "retried"))).toMatchObject({
    code: "STEP_MISUSED",
  });
  expect(call).toHaveBeenCalledOnce();
});

test("rejects a sleep that ends more than ten years ahead", async () => {
  await using _worker = await app.start(({ step }) => step.sleep("a", new Date("2500-01-01")));
  expect((await app.error(await app.enqueue())).message).toContain("ten years");
});

test("step.waitFor ignores a message sent before its job was enqueued", async () => {
  await app.approve("last year");
  const id = await app.enqueue();
  await app.approve("this year");
  await using _worker = await app.start(({ step }) => step.waitFor("approved", "ada"));
  expect(await app.result(id)).toBe("this year");
});

test("step.waitFor receives a message sent after its timeout if no worker has resumed the job yet", async () => {
  const flow: Flow = async ({ step }) =>
    (await step.waitFor("approved", "ada", { days: 1 })) ?? "timed out";
  const id = await runUntilSuspended(flow);
  await app.fixture.rows("update queue_steps set due_at = now() - interval '1 hour'");
  await app.approve("late");
  await using _worker = await app.start(flow);
  expect(await app.result(id)).toBe("late");
});

test("step.jobs first called with no payloads enqueues nothing on replay, even if it is then given some", async () => {
  let payloads: string[] = [];
  await using _worker = await app.start(async ({ step }) => {
    const outcomes = await step.jobs("child", payloads);
    await step.waitFor("approved", "ada");
    return outcomes;
  });
  const id = await app.enqueue();
  await app.fixture.spy.next("job.waits");
  payloads = ["x"];
  await app.approve();
  expect(await app.result(id)).toEqual([]);
  expect(await app.fixture.rows("select from queue_jobs where name = 'child'")).toEqual([]);
});

test("time spent suspended does not count towards the timeout", async () => {
  await using _worker = await app.start(async ({ step }) => {
    await step.waitFor("approved", "ada");
    return pause(50, "in time");
  });
  const id = await app.enqueue("ada", "hurried");
  await app.fixture.spy.next("job.waits");
  await app.fixture.rows(
    "update queue_jobs set created_at = now() - interval '1 day', started_at = now() - interval '1 day'",
  );
  await app.approve();
  expect(await app.result(id)).toBe("in time");
});

describe("a parent job", () => {
  const waitsForChild: Flow = ({ step }) => step.job("child", "x", ONE_HOUR_DELAY);

  test("fails when a worker next starts if its child job's row was deleted manually", async () => {
    const id = await runUntilSuspended(waitsForChild);
    await app.fixture.rows("delete from queue_jobs where name = 'child'");
    await using _worker = await app.start(waitsForChild);
    expect((await app.error(id)).message).toContain("was deleted");
  });

  test("keeps its children from being pruned until it has their results", async () => {
    const id = await runUntilSuspended(waitsForChild);
    const ids = (await finishChildren("'7'")).map((row) => row["id"]);
    const prune = (which?: JobsToPrune) =>
      expiredJobs(tableNames(), FEATURE_SQL, { outcome: "done", olderThanMs: 0 }, which).remove(
        drizzleExecutor(app.fixture.db),
        ids,
      );
    expect([await prune(), await prune(CHILDREN_TO_PRUNE)]).toEqual([0, 0]);
    await using _worker = await app.start(waitsForChild);
    expect(await app.result(id)).toBe(7);
    expect(await prune(CHILDREN_TO_PRUNE)).toBe(1);
  });

  test("fails if its children's results exceed 32 MiB, and leaves those results intact", async () => {
    const flow: Flow = ({ step }) => step.jobs("child", Array(600).fill("x"), ONE_HOUR_DELAY);
    const id = await runUntilSuspended(flow);
    await finishChildren("to_jsonb(repeat('x', 60000))");
    await using _worker = await app.start(flow);
    expect((await app.error(id)).message).toContain("exceed 33554432 bytes in total");
    expect(await app.fixture.rows("select from queue_jobs where result is not null")).toHaveLength(
      600,
    );
  });

  test("on resuming, sees 303 child jobs win a Promise.race against step.sleep if they finished first", async () => {
    const flow: Flow = ({ step }) => {
      const count = async (as: string) =>
        (await step.jobs("child", Array(101).fill("x"), { ...ONE_HOUR_DELAY, as })).length;
      return Promise.race([Promise.all(["a", "b", "c"].map(count)), step.sleep("z", { days: 1 })]);
    };
    const id = await runUntilSuspended(flow);
    await finishChildren("to_jsonb(repeat('x', 3000))");
    // Simulate that a day has passed, for both the sleep and the job.
    await app.fixture.rows(`with slept as (update queue_steps set due_at = now() where kind = 'sleep')
      update queue_jobs set available_at = available_at - interval '24 hours' where id = ${id}`);
    await using _worker = await app.start(flow);
    expect(await app.result(id)).toEqual([101, 101, 101]);
    const countsSql =
      "count(distinct ended_at)::int as statements, count(distinct position)::int as positions";
    expect(await app.fixture.rows(`select ${countsSql} from queue_steps`)).toEqual([
      { statements: 3, positions: 4 },
    ]);
  });
});

describe("a requeue", () => {
  let isDown = true;
  const failWhileDown = () => {
    if (isDown) throw new Error("Down.");
    return "up";
  };
  /** Lets the job fail, removes the causes, requeues it and returns its result. */
  async function afterRequeue(flow: Flow) {
    isDown = true;
    await using _worker = await app.start(flow, failWhileDown);
    const id = await app.enqueue();
    await app.error(id);
    isDown = false;
    await app.approve();
    expect(await admin.requeue(app.fixture.db, id)).toBe("requeued");
    return await app.result(id);
  }
  const failures: Record<string, Flow> = {
    child: ({ step }) => step.job("child", "card").catch(() => undefined),
    "time-out": ({ step }) => step.waitFor("approved", "ada", { seconds: 0.01 }),
  };

  test("lets a timed-out step.waitFor wait again, even if a parallel step finished after the timeout", async () => {
    const result = await afterRequeue(async ({ step }) => {
      const approval = step.waitFor("approved", "ada", { seconds: 1 });
      await step("slow", () => approval.then(() => 1));
      return (await approval) ?? failWhileDown();
    });
    expect(result).toBe("yes");
  });

  describe.for(Object.entries(failures))("a handled failure (%s)", ([, first]) => {
    test.for(["step", "job"])(
      "is not retried if the job failed because of a later %s",
      async (later) => {
        const paidBy = await afterRequeue(async (context) => {
          const { step } = context;
          const paymentMethod = (await first(context)) ?? (await step("fallback", () => "invoice"));
          await (later === "step"
            ? step("mail", failWhileDown)
            : step.job("child", "mail", { as: "mail" }));
          return paymentMethod;
        });
        expect(paidBy).toBe("invoice");
        const charged = `select from queue_jobs where payload = '"card"' and status <> 'failed'`;
        expect(await app.fixture.rows(charged)).toEqual([]);
      },
    );

    test("is retried if the handler caught it, ran another step and then threw FailJob", async () => {
      const result = await afterRequeue(async (context) => {
        if (await first(context)) return "went on";
        await context.step("notify", () => 1);
        throw new FailJob("No way.");
      });
      expect(result).toBe("went on");
    });
  });
});

test("runs a step once even if the response to recording it is lost", async () => {
  const originalQuery = pg.Client.prototype.query as (
    this: pg.Client,
    ...args: unknown[]
  ) => Promise<unknown>;
  let lost = 0;
  using _query = vi.spyOn(pg.Client.prototype, "query").mockImplementation(function (
    this: pg.Client,
    ...args: unknown[]
  ) {
    const response = originalQuery.apply(this, args);
    const { name, values } = args[0] as pg.QueryConfig;
    if (name !== "drizzle_queue_write_steps" || !values?.includes('{"second"}') || lost > 0)
      return response;
    lost += 1;
    return response.then(() => Promise.reject(new Error("Connection terminated unexpectedly")));
  } as never);
  const second = vi.fn<() => number>(() => 2);
  await using _worker = await app.start(async ({ step }) => [
    await step("first", () => 1),
    await step("second", second),
  ]);
  expect(await app.result(await app.enqueue())).toEqual([1, 2]);
  expect([lost, second.mock.calls.length]).toEqual([1, 1]);
});
