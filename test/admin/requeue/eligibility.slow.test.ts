import { drizzle } from "drizzle-orm/node-postgres";
import { FailJob } from "drizzle-queue";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { expiredJobs } from "../../../src/engine/prune/sql.js";
import { CHILDREN_TO_PRUNE } from "../../../src/features/steps/sql/children.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import { browse } from "../../dashboard/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { admin, openShop, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const toResults = (answers: readonly { readonly answer: string }[]) =>
  answers.map(({ answer }) => answer);

const getReasons = async (id: number) =>
  (await admin.explainJob(fixture.db, id))?.map(({ reason }) => reason);

/** Prunes completed child jobs, as a worker with `done: 0` or `done: "journal"` eventually does. */
async function pruneDoneChildren(keepsJournal = false): Promise<number> {
  const ids = await admin.listJobIds(fixture.db, { status: "done" });
  return expiredJobs(
    queue.tables,
    FEATURE_SQL,
    { outcome: "done", olderThanMs: 0, keepsJournal },
    CHILDREN_TO_PRUNE,
  ).remove(drizzleExecutor(fixture.db), ids);
}

describe("a failed child job whose parent handled the failure", () => {
  test.for([
    ["is done", "", "select", "completed without it"],
    ["has failed later", "mail", "select", "continued without it"],
    ["is pruned", "", "delete from queue_jobs where name = 'flow'", "been deleted"],
    [
      "is pruned with its steps",
      "",
      "delete from queue_jobs where name = 'flow'; delete from queue_steps",
      "been deleted",
    ],
  ] as const)(
    "a bulk requeue skips the child if the parent %s",
    async ([, alsoDown, prune, expectedNote]) => {
      const shop = openShop(fixture, "charge", alsoDown);
      await shop.run(shop.withFallback());
      await fixture.rows(prune);
      const id = await shop.idOf("charge");
      expect(await getReasons(id)).toEqual(["failed", "handled"]);
      expect((await shop.requeueAll()).at(-1)).toEqual({
        id,
        answer: "handled",
        note: expect.stringContaining(expectedNote),
      });
      expect(shop.effects).toEqual(["invoice"]);
    },
  );

  test("a bulk requeue skips the child while the parent is still running its fallback", async () => {
    const shop = openShop(fixture, "charge");
    const results: string[] = [];
    await shop.run(({ step }) =>
      step.job("effect", "charge").catch(async () => {
        results.push(
          ...toResults(await admin.requeueMany(fixture.db, [await shop.idOf("charge")])),
        );
      }),
    );
    expect(results).toEqual(["handled"]);
  });

  test("a requeue by ordering key skips the child, and notes that it still blocks the key", async () => {
    const shop = openShop(fixture, "charge");
    await shop.run(({ step }) => step.job("holding", "charge").catch(() => null));
    expect(await admin.requeueMany(fixture.db, { queue: "default", orderingKey: "ada" })).toEqual([
      expect.objectContaining({ answer: "handled", note: expect.stringContaining("blocks its") }),
    ]);
  });

  test("the child can be requeued by id or idempotency key, with a note that the parent completed without it", async () => {
    const shop = openShop(fixture, "charge");
    const parent = await shop.run(shop.withFallback("keyed"));
    const id = await shop.idOf("charge");
    expect(await admin.requeue(fixture.db, id, { evenIfHandled: false })).toBe("handled");
    expect(await admin.requeue(fixture.db, { name: "keyed", idempotencyKey: "charge" })).toBe(
      "requeued",
    );
    await shop.drain();
    shop.down.clear();
    const note = `Its parent, job ${parent} ("flow"), completed without it.`;
    expect(await admin.requeueMany(fixture.db, [id], { evenIfHandled: true })).toEqual([
      { id, answer: "requeued", despite: "handled", note },
    ]);
    await shop.drain();
    expect(shop.effects).toEqual(["invoice", "charge"]);
  });

  test("requeueing the parent after a later step fails does not run the child again", async () => {
    const shop = openShop(fixture, "charge", "parcel");
    const id = await shop.run(async (context) => {
      await shop.withFallback()(context);
      await context.step("parcel", () => shop.act("parcel"));
    });
    const errors = (await admin.getJob(fixture.db, id))?.errors;
    shop.down.clear();
    await admin.requeue(fixture.db, id);
    await shop.drain();
    expect(shop.effects).toEqual(["invoice", "parcel"]);
    expect(errors).toMatchObject([{ name: "FailJob", step: "parcel" }]);
  });

  test("a bulk requeue skips a shared child if one parent used a fallback, even though the other parent failed", async () => {
    const shop = openShop(fixture, "charge");
    await shop.run(({ step }) => step.job("keyed", "charge"));
    await shop.run(shop.withFallback("keyed"));
    expect(toResults(await shop.requeueAll())).toEqual(["handled", "handled"]);
    expect(shop.effects).toEqual(["invoice"]);
  });

  test("requeueing the grandparent does not rerun a shared child once one of its parents has used a fallback", async () => {
    const shop = openShop(fixture, "charge", "mail");
    shop.flows["plain"] = ({ step }) => step.job("keyed", "charge");
    shop.flows["careful"] = shop.withFallback("keyed");
    await shop.run(async ({ step }) => {
      await step.jobs("flow", ["plain", "careful"]);
      throw new FailJob("Not all.");
    });
    await shop.requeueAll();
    expect(shop.effects).toEqual(["invoice"]);
    expect(await shop.statusOf(await shop.idOf("careful"))).toBe("done");
  });

  test("the dashboard skips the child in bulk actions, but requeues it from its own page", async () => {
    const shop = openShop(fixture, "charge");
    await shop.run(shop.withFallback());
    const id = String(await shop.idOf("charge"));
    const { groups } = await admin.listFailures(fixture.db);
    const browser = browse(fixture);
    for (const form of [
      { action: "requeue", job: id },
      { action: "requeue:all" },
      { action: "requeue:shown", shown: id },
      { action: "requeue:alike", error: groups[0]?.error ?? "" },
    ])
      expect((await browser.post("/jobs?status=failed", form)).text).toContain(
        "Skipped: the parent has moved on",
      );
    expect((await browser.get(`/jobs/${id}`)).text).toContain("completed without it.");
    expect((await browser.post(`/jobs/${id}`, { action: "requeue", job: id })).text).toContain(
      "Requeued, although the parent has moved on",
    );
  });
});

describe("a failed child job whose parent still needs its result", () => {
  test("the child runs once if a bulk requeue matches both parent and child", async () => {
    const shop = openShop(fixture, "b");
    const parent = await shop.run(async ({ step }) => {
      const outcomes = await step.jobs("effect", ["a", "b"]);
      if (outcomes.some(({ status }) => status !== "done")) throw new FailJob("Not all.");
    });
    expect(toResults(await shop.requeueAll())).toEqual(["requeued", "requeued"]);
    expect([shop.effects, await shop.statusOf(parent)]).toEqual([["a", "b"], "done"]);
  });

  test.for([false, true])(
    "requeueing the parent does not rerun a child that was already requeued and completed (archived: %s)",
    async (keepsJournal) => {
      const shop = openShop(fixture, "charge");
      const parent = await shop.run(({ step }) => step.job("effect", "charge"));
      shop.down.clear();
      await admin.requeueMany(fixture.db, [await shop.idOf("charge")]);
      await shop.drain();
      // 0.2.0 workers retain a child only while the parent's step is unfinished.
      expect((await admin.listSteps(fixture.db, parent)).steps).toMatchObject([{ endedAt: null }]);
      await pruneDoneChildren(keepsJournal);
      await shop.requeueAll();
      expect([shop.effects, await shop.statusOf(parent)]).toEqual([["charge"], "done"]);
    },
  );

  test("requeueing a failed saga does not repeat a child that was already requeued and completed", async () => {
    const shop = openShop(fixture, "flight");
    const parent = await shop.run(shop.saga());
    shop.down.clear();
    await admin.requeue(fixture.db, await shop.idOf("flight"));
    await shop.drain();
    expect(await pruneDoneChildren()).toBe(1);
    await admin.requeue(fixture.db, parent);
    await shop.drain();
    expect(shop.effects).toEqual(["hotel", "cancel hotel", "flight"]);
  });

  test("requeueing the parent does not rerun a child that has since completed and been archived", async () => {
    const shop = openShop(fixture, "charge");
    await shop.run(({ step }) => step.job("effect", "charge"));
    // Reproduce the rows that 0.2.0 leaves behind.
    await fixture.rows(`
      with moved as (delete from queue_jobs where name = 'effect' returning *)
      insert into queue_journal (id, created_at, finished_at, attempts, queue, name, outcome)
      select id, created_at, now(), 1, queue, name, 'done' from moved`);
    await shop.requeueAll();
    expect(shop.effects).toEqual([]);
  });

  test("requeueing the child and its parent does not rerun a sibling whose failure the parent caught", async () => {
    const shop = openShop(fixture, "charge", "parcel");
    const parent = await shop.run(async (context) => {
      await shop.withFallback()(context);
      await context.step.job("effect", "parcel", { as: "parcel" });
    });
    await admin.requeue(fixture.db, await shop.idOf("parcel"));
    shop.down.clear();
    await admin.requeue(fixture.db, parent);
    await shop.drain();
    expect([shop.effects, await shop.statusOf(parent)]).toEqual([["invoice", "parcel"], "done"]);
  });

  test("a bulk requeue reruns the child only once, even if two failed parents share it", async () => {
    const shop = openShop(fixture, "charge");
    const first = await shop.run(({ step }) => step.job("keyed", "charge"));
    const second = await shop.run(({ step }) => step.job("keyed", "charge"));
    expect(toResults(await shop.requeueAll())).toEqual(["requeued", "requeued", "requeued"]);
    expect(await Promise.all([first, second].map(shop.statusOf))).toEqual(["done", "done"]);
    expect(shop.effects).toEqual(["charge"]);
  });

  test("query size does not grow quadratically when many requeued parents share one child", async () => {
    const parents = 500;
    const shop = openShop(fixture, "charge");
    await shop.run(({ step }) => step.job("keyed", "charge"));
    await fixture.rows(`
      with copied as (
        insert into queue_jobs (queue, name, payload, priority, max_attempts, available_at, status, outcome, finished_at)
        select queue, name, payload, priority, max_attempts, available_at, status, outcome, finished_at
        from queue_jobs, generate_series(2, ${parents}) where name = 'flow' returning id, created_at
      )
      insert into queue_steps (job_id, job_created_at, kind, name, children, has_failed, started_at, ended_at, position)
      select copied.id, created_at, kind, name, children, has_failed, started_at, ended_at, position from queue_steps, copied`);
    let sentChars = 0;
    const logQuery = (_: string, values: unknown[]) => void (sentChars += values.join().length);
    const db = drizzle(fixture.url, { logger: { logQuery } });
    onTestFinished(() => db.$client.end());
    const answers = await admin.requeueMany(db, await admin.listJobIds(db, { status: "failed" }));
    expect(toResults(answers)).toEqual(Array(parents + 1).fill("requeued"));
    expect(await fixture.rows("select from queue_steps where has_failed")).toEqual([]);
    expect(sentChars).toBeLessThan(parents ** 2 * 10);
  });

  test("requeue returns 'busy' for the child while its parent is running", async () => {
    const shop = openShop(fixture, "a");
    const parent = await shop.run(({ step }) =>
      step.jobs("effect", ["a", "b"], { delay: { hours: 1 } }),
    );
    const id = await shop.idOf("a");
    await admin.runNow(fixture.db, id);
    await shop.drain();
    const setParent = (values: string) =>
      fixture.rows(
        `update queue_jobs set (status, lease_until) = (${values}) where id = ${parent}`,
      );
    await setParent("'running', now() + interval '1 hour'");
    expect(await admin.requeue(fixture.db, id)).toBe("busy");
    await setParent("'queued', null");
    expect(toResults(await admin.requeueMany(fixture.db, [id]))).toEqual(["requeued"]);
  });

  test("a bulk requeue skips a cancelled parent's failed child until the parent itself is requeued", async () => {
    const shop = openShop(fixture, "charge");
    const parent = await shop.run(({ step }) =>
      step.job("effect", "charge", { delay: { hours: 1 } }),
    );
    await admin.cancel(fixture.db, parent);
    await admin.runNow(fixture.db, await shop.idOf("charge"));
    await shop.drain();
    expect(await shop.requeueAll()).toMatchObject([
      { answer: "handled", note: expect.stringContaining("was cancelled") },
    ]);
    expect(toResults(await shop.requeueAll("cancelled"))).toEqual(["requeued"]);
    expect([shop.effects, await shop.statusOf(parent)]).toEqual([["charge"], "done"]);
  });

  test("requeue rejects the child as 'outdated' if its parent is debounced and a newer job has the parent's key", async () => {
    const shop = openShop(fixture, "old");
    for (const data of ["old", "new"]) {
      shop.flows[`write ${data}`] = ({ step }) => step.job("effect", data);
      await shop.add("latest", `write ${data}`);
      await shop.drain();
    }
    shop.down.clear();
    expect(toResults(await admin.requeueMany(fixture.db, [await shop.idOf("old")]))).toEqual([
      "outdated",
    ]);
    expect(toResults(await shop.requeueAll())).toEqual(["outdated", "outdated"]);
    expect(shop.effects).toEqual(["new"]);
  });
});

describe("a saga that has compensated its steps", () => {
  test("a bulk requeue skips the saga's parent, since requeueing it would resume the rolled-back saga", async () => {
    const shop = openShop(fixture, "flight");
    shop.flows["trip"] = shop.saga();
    await shop.run(({ step }) => step.job("flow", "trip"));
    expect(toResults(await shop.requeueAll())).toEqual(["gave_up", "gave_up", "handled"]);
  });

  test.for(["kept", "pruned"])(
    "restarting is rejected if a completed child job (%s) has an idempotency key and so would not run again",
    async (rows) => {
      const shop = openShop(fixture, "flight");
      const id = await shop.run(shop.saga("keyed"));
      const hotel = await shop.idOf("hotel");
      if (rows === "pruned") await pruneDoneChildren();
      const note = `Already completed under an idempotency key and will not run again: job ${hotel} ("keyed").`;
      expect(await admin.requeue(fixture.db, id, { fromStart: true })).toBe("keys_taken");
      expect(
        await admin.requeueMany(fixture.db, [id], { fromStart: true, reuseResults: true }),
      ).toEqual([{ id, answer: "requeued", despite: "keys_taken", note }]);
    },
  );
});

describe("restarting a job with fromStart: true", () => {
  test.for(["effect", "keyed", "holding"] as const)(
    "cancels the failed child permanently and runs a new one (child job: %s)",
    async (name) => {
      const shop = openShop(fixture, "charge");
      const parent = await shop.run(({ step }) => step.job(name as "effect", "charge"));
      const id = await shop.idOf("charge");
      expect(await admin.requeue(fixture.db, parent, { fromStart: true })).toBe("requeued");
      expect(await shop.requeueAll()).toEqual([]);
      expect(await shop.requeueAll("cancelled")).toEqual([{ id, answer: "replaced" }]);
      for (const fromStart of [false, true])
        expect(await admin.requeue(fixture.db, id, { fromStart })).toBe("replaced");
      expect(await getReasons(id)).toEqual(["cancelled", "replaced"]);
      expect([shop.effects, await shop.statusOf(parent)]).toEqual([["charge"], "done"]);
    },
  );

  test("runs a failed child only once if the same call lists both parent and child", async () => {
    const shop = openShop(fixture, "charge");
    const ids = [await shop.run(({ step }) => step.job("effect", "charge"))];
    ids.push(await shop.idOf("charge"));
    shop.down.clear();
    const answers = await admin.requeueMany(fixture.db, ids, { fromStart: true });
    await shop.drain();
    expect([toResults(answers), shop.effects]).toEqual([["requeued", "replaced"], ["charge"]]);
  });

  test("a child job cannot be requeued after version 0.2.0 has restarted its parent", async () => {
    const shop = openShop(fixture, "charge");
    await shop.run(({ step }) => step.job("keyed", "charge"));
    await fixture.rows("update queue_jobs set idempotency_key = null; delete from queue_steps");
    expect(await admin.requeue(fixture.db, await shop.idOf("charge"))).toBe("replaced");
  });

  test.for([
    ["effect", "cancelled"],
    ["keyed", "done"],
  ] as const)(
    "a child that is still queued when its parent restarts does not run twice (child job: %s)",
    async ([name, status]) => {
      const shop = openShop(fixture);
      const parent = await shop.run(({ step }) =>
        step.job(name as "effect", "charge", { delay: { hours: 1 } }),
      );
      await admin.cancel(fixture.db, parent);
      await admin.requeue(fixture.db, parent, { fromStart: true });
      await shop.drain();
      await admin.runNowMany(fixture.db, await admin.listJobIds(fixture.db, { status: "queued" }));
      await shop.drain();
      expect(await shop.statusOf(await shop.idOf("charge"))).toBe(status);
      expect([shop.effects, await shop.statusOf(parent)]).toEqual([["charge"], "done"]);
    },
  );

  test("the result names the completed children that will not run again because of their idempotency keys", async () => {
    const shop = openShop(fixture, "parcel");
    const id = await shop.run(async ({ step }) => {
      await step.job("keyed", "charge");
      await step.job("effect", "parcel");
    });
    shop.down.clear();
    expect(await admin.requeueMany(fixture.db, [id], { fromStart: true })).toMatchObject([
      { answer: "requeued", note: expect.stringContaining(`job ${await shop.idOf("charge")}`) },
    ]);
    await shop.drain();
    expect(shop.effects).toEqual(["charge", "parcel"]);
  });
});

test.for([{ reuseResults: true }, { evenIfHandled: "yes" }])(
  "requeue rejects the invalid options %o",
  async (options) => {
    await expect(admin.requeue(fixture.db, 1, options as object)).rejects.toMatchObject({
      code: "INVALID_OPTION",
      message: expect.stringContaining(Object.keys(options).join()),
    });
  },
);

describe("a durable function that caught a step's error", () => {
  test("a bulk requeue skips a job that undid its earlier steps, even after a requeue by id failed again", async () => {
    const shop = openShop(fixture, "pay");
    const id = await shop.run(async ({ step }) => {
      await step("hotel", () => shop.act("hotel"));
      await step("pay", () => shop.act("pay")).catch(async (error: unknown) => {
        await step("undo", () => shop.act("undo"));
        throw error;
      });
    });
    expect(toResults(await shop.requeueAll())).toEqual(["gave_up"]);
    expect(shop.effects).toEqual(["hotel", "undo"]);

    // A requeue by id runs the job, which replays the stored "undo" step.
    shop.down.add("pay");
    expect(await admin.requeue(fixture.db, id)).toBe("requeued");
    await shop.drain();
    expect(toResults(await shop.requeueAll())).toEqual(["gave_up"]);
  });

  test("a bulk requeue reruns the job if it failed without running any step after the caught error", async () => {
    const shop = openShop(fixture, "pay");
    await shop.run(({ step }) =>
      step("pay", () => shop.act("pay")).catch(() => Promise.reject(new FailJob("Unpaid."))),
    );
    expect(toResults(await shop.requeueAll())).toEqual(["requeued"]);
    expect(shop.effects).toEqual(["pay"]);
  });
});
