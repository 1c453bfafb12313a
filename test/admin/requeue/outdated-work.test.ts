import { cancelledJob, createQueue, defineJob, FailJob, failedJob } from "drizzle-queue";
import { createAdmin, type RequeueOneOptions } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { browse } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const [WRONG, RIGHT] = [490_000, 4_900];
const payload = z.object({ via: z.string(), amount: z.int() });
const queue = createQueue({
  jobs: {
    order: defineJob({ payload }),
    charge: defineJob({ payload: z.int() }),
    ship: defineJob({
      payload,
      whenFailed: { job: "refund", compensates: true },
      whenCancelled: "release",
    }),
    refund: defineJob({ payload: failedJob(payload) }),
    release: defineJob({ payload: cancelledJob(payload) }),
  },
  messages: { paid: z.null() },
});
const admin = createAdmin({ queue });

/** Returns the effects. The wrong amount is declined unless `acceptsAll`, or else has to wait. */
async function drain(acceptsAll = false): Promise<readonly unknown[]> {
  const effects: unknown[] = [];
  await drainJobs({
    queue,
    db,
    handlers: {
      async order({ payload: { via, amount }, step }) {
        const delay = { days: amount === WRONG ? 1 : 0 };
        const ways: Record<string, () => Promise<unknown>> = {
          child: () => step.job("charge", amount),
          bare: () => step.job("charge", amount),
          "keyed child": () => step.job("charge", amount, { idempotencyKey: "c" }),
          "delayed child": () => step.job("charge", amount, { delay }),
          "delayed keyed child": () => step.job("charge", amount, { delay, idempotencyKey: "c" }),
          grandchild: () => step.job("order", { via: "bare", amount }),
          "child with steps": () => step.job("order", { via: "child", amount }),
          children: () => step.jobs("charge", [1, amount]),
          sleep: () => step.sleep("trial", delay).then(() => effects.push(amount)),
          message: () => step.waitFor("paid", amount).then(() => effects.push(amount)),
        };
        if (via !== "bare") await step("reserve", () => effects.push("reserved"));
        await ways[via]?.();
        if (via === "children" && amount === WRONG) throw new FailJob("A charge failed.");
      },
      charge({ payload: amount }) {
        if (amount === WRONG && !acceptsAll) throw new FailJob("Declined.");
        effects.push(amount);
      },
      ship: () => Promise.reject(new FailJob("Sold out.")),
      refund() {},
      release() {},
    },
  });
  return effects;
}

async function stopOrder(via: string) {
  const { id } = await queue.enqueueNow(db, "order", { via, amount: WRONG });
  await drain();
  await admin.cancel(db, id);
  const correct = (options: RequeueOneOptions = { keepSteps: true }) =>
    admin.requeue(db, id, { payload: { via, amount: RIGHT }, ...options });
  return { id, correct };
}

test.for(["child", "keyed child", "delayed child", "grandchild", "message"])(
  "a correction keeps the completed steps, and the %s follows the new payload",
  async (via) => {
    const { correct } = await stopOrder(via);
    expect(await correct()).toBe("requeued");
    await db.transaction((tx) => queue.send(tx, "paid", RIGHT, null));
    expect(await drain(true)).toEqual([RIGHT]);
    expect(await admin.listJobIds(db, { status: "queued" })).toEqual([]);
  },
);

test.for([
  ["sleep", "trial", [RIGHT]],
  ["children", "charge", [1, RIGHT]],
  ["child with steps", "order", ["reserved", RIGHT]],
] as const)("%s: refuses to keep the step %s, and can repeat it", async ([via, from, effects]) => {
  const { correct } = await stopOrder(via);
  await expect(correct()).rejects.toThrow(`from the step "${from}"`);
  expect(await correct({ from })).toBe("requeued");
  expect(await drain(true)).toEqual(expect.arrayContaining([...effects]));
});

test("a step that is partly done is kept once its failed child is corrected", async () => {
  const { id, correct } = await stopOrder("children");
  await admin.requeue(db, id + 2, { payload: RIGHT });
  expect(await drain(true)).toEqual([RIGHT]);
  expect(await correct()).toBe("requeued");
  expect([await drain(true), (await fixture.job(id))?.status]).toEqual([[], "done"]);
});

test.for([
  ["delayed keyed child", "queued"],
  ["delayed child", "running"],
] as const)("refuses every choice while a %s is %s", async ([via, status]) => {
  const { id, correct } = await stopOrder(via);
  if (status === "running")
    await fixture.rows(
      `update queue_jobs set status = 'running', lease_until = now(), locked_by = 'w' where name = 'charge'`,
    );
  for (const options of [{ keepSteps: true }, { from: "charge" }, { fromStart: true }])
    await expect(correct(options)).rejects.toThrow(
      `step "charge" led to job ${id + 1} ("charge"), which is ${status}`,
    );
  await admin.cancel(db, id + 1);
  await correct();
  expect(await drain(true)).toEqual([RIGHT]);
});

test.for(["refund", "release"])("refuses while the follow-up %s is unfinished", async (name) => {
  const { id } = await queue.enqueueNow(db, "ship", { via: "", amount: WRONG });
  if (name === "release") await admin.cancel(db, id);
  await drain();
  await fixture.rows(
    `update queue_jobs set status = 'queued', outcome = null, finished_at = null where id > ${id}`,
  );
  const correct = () => admin.requeue(db, id, { payload: { via: "", amount: RIGHT } });
  await expect(correct()).rejects.toThrow(`follow-up "${name}"`);
  await drain();
  expect(await correct()).toBe("requeued");
});

test("the form names the step, and offers to run again from it", async () => {
  const { id } = await stopOrder("sleep");
  const browser = browse(fixture, { queue, allow: ["edit-payload"], showPayloads: true });
  const path = `/edit-payload?job=${id}&name=order`;
  const fields = { payload: JSON.stringify({ via: "sleep", amount: RIGHT }) };
  const refused = await browser.post(path, { ...fields, steps: "keep" });
  expect(refused.body).toMatch(/was not corrected.*value="from=trial"/s);
  await browser.post(path, { ...fields, steps: "from=trial" });
  expect(await drain()).toEqual([RIGHT]);
});

test("a new parent's conflict names the failed child that has the key", async () => {
  const { id } = await stopOrder("keyed child");
  await admin.deleteJob(db, id, { freeKey: true });
  const next = await queue.enqueueNow(db, "order", { via: "keyed child", amount: RIGHT });
  await drain();
  expect((await admin.getJob(db, next.id))?.lastError).toContain(`job ${id + 1} (failed)`);
});
