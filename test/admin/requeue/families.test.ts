/** A requeue must not repeat work that a parent or a follow-up has replaced or undone. */
import { FailJob } from "drizzle-queue";
import { afterAll, afterEach, expect, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { admin, openShop } from "./fixture.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const toResults = (answers: readonly { readonly answer: string }[]) =>
  answers.map(({ answer }) => answer);

const getReasons = async (id: number) =>
  (await admin.explainJob(fixture.db, id))?.map(({ reason }) => reason);

test("a bulk requeue skips a child whose parent used a fallback, and the child's own children", async () => {
  const shop = openShop(fixture, "charge");
  shop.flows["pay"] = ({ step }) => step.job("effect", "charge");
  await shop.run(({ step }) => step.job("flow", "pay").catch(() => shop.act("invoice")));
  expect(toResults(await shop.requeueAll())).toEqual(["handled", "handled"]);
  expect(shop.effects).toEqual(["invoice"]);
});

test("a bulk requeue skips a compensated saga, but fromStart: true runs it again from the first step", async () => {
  const shop = openShop(fixture, "flight");
  const id = await shop.run(shop.saga());
  expect(await getReasons(id)).toEqual(["failed", "gave_up"]);
  expect(toResults(await shop.requeueAll())).toEqual(["gave_up", "handled"]);
  expect(await admin.requeue(fixture.db, id, { fromStart: true })).toBe("requeued");
  await shop.drain();
  expect(shop.effects).toEqual(["hotel", "cancel hotel", "hotel", "flight"]);
});

test("requeue with fromStart: true is rejected if an idempotency key would stop a rolled-back child from rerunning", async () => {
  const shop = openShop(fixture);
  const id = await shop.run(async ({ step }) => {
    await step.job("keyed", "hotel");
    await step("cancel hotel", () => null);
    throw new FailJob("Too dear.");
  });
  expect(await admin.requeue(fixture.db, id, { fromStart: true })).toBe("keys_taken");
});

test("a failed child that two parents share reruns once for both if one of them restarts", async () => {
  const shop = openShop(fixture, "charge");
  const first = await shop.run(({ step }) => step.job("keyed", "charge"));
  const second = await shop.run(({ step }) => step.job("keyed", "charge"));
  shop.down.clear();
  await admin.requeue(fixture.db, first, { fromStart: true });
  await shop.drain();
  expect(await shop.requeueAll()).toEqual([{ id: second, answer: "requeued" }]);
  expect(await Promise.all([first, second].map(shop.statusOf))).toEqual(["done", "done"]);
  expect(shop.effects).toEqual(["charge"]);
});

test("a bulk requeue skips a family with a refunded job, and says which job was refunded", async () => {
  const shop = openShop(fixture, "ship");
  shop.flows["order"] = ({ step }) => step.job("effect", "ship");
  shop.flows["basket"] = ({ step }) => step.job("refunded", "order");
  const basket = await shop.add("flow", "basket");
  await shop.drain();
  const [order, ship] = [await shop.idOf("order"), await shop.idOf("ship")];
  shop.down.clear();
  const refund = 'triggered the follow-up "followUp", which undoes or replaces its work.';
  expect(await admin.requeueMany(fixture.db, [basket, order, ship])).toEqual([
    { id: basket, answer: "gave_up", note: `Its child job ${order} ("refunded") ${refund}` },
    { id: order, answer: "gave_up", note: `It ${refund}` },
    {
      id: ship,
      answer: "handled",
      note: `Its parent, job ${order} ("refunded"), triggered a compensating follow-up.`,
    },
  ]);
  expect(await admin.listJobIds(fixture.db, { status: "queued" })).toEqual([]);
});

async function loseFailedChild(isNested: boolean) {
  const shop = openShop(fixture, "b");
  shop.flows["fan"] = async ({ step }) => {
    const outcomes = await step.jobs("effect", ["a", "b"], { as: "all" });
    if (outcomes.some(({ status }) => status === "failed")) throw new FailJob("Not all.");
  };
  const id = await shop.run(isNested ? ({ step }) => step.job("flow", "fan") : shop.flows["fan"]);
  const child = await shop.idOf("b");
  await fixture.rows("delete from queue_jobs where name = 'effect'");
  shop.down.clear();
  return { shop, id, child };
}

test.for([false, true])(
  "a requeue is refused, and names a failed child that was pruned (nested: %s)",
  async (isNested) => {
    const { shop, id, child } = await loseFailedChild(isNested);
    const note = expect.stringContaining(`no longer exist: job ${child} ("effect").`);
    expect(await admin.requeue(fixture.db, id)).toBe("unknown");
    expect(await admin.requeueMany(fixture.db, [id])).toEqual([{ id, answer: "unknown", note }]);
    expect(await admin.explainJob(fixture.db, id)).toContainEqual({
      reason: "gave_up",
      text: note,
    });
    expect(await shop.statusOf(id)).toBe("failed");
  },
);

test.for([
  [{ force: true }, ["a"]],
  [{ from: "all" }, ["a", "a", "b"]],
  [{ fromStart: true }, ["a", "a", "b"]],
] as const)("%o requeues a job whose failed child was pruned", async ([options, effects]) => {
  const { shop, id } = await loseFailedChild(false);
  await admin.requeue(fixture.db, id, options);
  await shop.drain();
  expect([shop.effects.toSorted(), await shop.statusOf(id)]).toEqual([effects, "done"]);
});
