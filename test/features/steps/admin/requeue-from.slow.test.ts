import { FailJob } from "drizzle-queue";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { admin, openShop, queue, type Shop } from "../../../admin/requeue/fixture.js";
import { type Fixture, openFixture } from "../../../support/fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/**
 * Ends all simulated outages, requeues the job from a step and runs it. Returns the new effects.
 */
async function requeueFromStep(shop: Shop, id: number, from: string): Promise<readonly string[]> {
  shop.down.clear();
  const before = shop.effects.length;
  expect(await admin.requeue(fixture.db, id, { from })).toBe("requeued");
  await shop.drain();
  return shop.effects.slice(before);
}

test("requeueing from a step reruns only that step and later ones, with new idempotency keys", async () => {
  const shop = openShop(fixture, "ship");
  const keys: string[] = [];
  const id = await shop.run(async ({ step }) => {
    for (const name of ["pay", "pack", "label", "ship"])
      await step(name, (key) => {
        keys.push(key);
        return shop.act(name);
      });
    if (keys.length < 8) throw new FailJob("The label is wrong.");
  });
  expect(await requeueFromStep(shop, id, "pack")).toEqual(["pack", "label", "ship"]);
  expect(await requeueFromStep(shop, id, "label")).toEqual(["label", "ship"]);
  expect(new Set(keys).size).toBe(9);
  expect(await fixture.rows("select from queue_steps where kind = 'start'")).toHaveLength(1);
  expect(await admin.requeue(fixture.db, id, { from: "pay" })).toBe("done");
});

test("requeueing from a step in a catch block runs only that step again, with a new idempotency key", async () => {
  const shop = openShop(fixture, "charge", "invoice");
  const keys: string[] = [];
  const id = await shop.run(({ step }) =>
    step.job("effect", "charge").catch(() =>
      step("invoice", (key) => {
        keys.push(key);
        return shop.act("invoice");
      }),
    ),
  );
  expect(await requeueFromStep(shop, id, "invoice")).toEqual(["invoice"]);
  expect(new Set(keys).size).toBe(2);
});

test("a failed child job whose error the handler caught is not retried by repeated requeues", async () => {
  const shop = openShop(fixture, "charge", "mail");
  const id = await shop.run(shop.withFallback());
  shop.down.add("invoice");
  await admin.requeue(fixture.db, id, { from: "invoice" });
  await shop.drain();
  await shop.requeueAll();
  expect(shop.effects).toEqual(["invoice", "invoice"]);
  expect(await shop.statusOf(id)).toBe("done");
});

test.each(["a", "b", "c"])(
  "requeueing a job from step %s does not rerun the steps that ran in parallel with it",
  async (from) => {
    const shop = openShop(fixture, "last");
    const id = await shop.run(async ({ step }) => {
      await Promise.all([
        step("a", () => shop.act("a")),
        step("b", () => shop.act("b")),
        step.job("effect", "c", { as: "c" }),
      ]);
      await step("last", () => shop.act("last"));
    });
    expect(await requeueFromStep(shop, id, from)).toEqual([from, "last"]);
  },
);

test("requeueing from a step uses timestamps to find the later steps if version 0.2.0 stored them", async () => {
  const shop = openShop(fixture, "ship");
  const id = await shop.run(async ({ step }) => {
    for (const name of ["pay", "pack", "label", "ship"]) await step(name, () => shop.act(name));
  });
  await fixture.rows("update queue_steps set after_position = null, job_created_at = null");
  expect(await requeueFromStep(shop, id, "pack")).toEqual(["pack", "label", "ship"]);
});

test("reruns every step with the given name, whatever its kind", async () => {
  const shop = openShop(fixture, "last");
  const id = await shop.run(async ({ step }) => {
    await step("pay", () => shop.act("first"));
    await step("between", () => shop.act("between"));
    await step.job("effect", "second", { as: "pay" });
    await step("last", () => shop.act("last"));
  });
  expect(await requeueFromStep(shop, id, "pay")).toEqual(["first", "between", "second", "last"]);
});

test("requeueing from a step.waitFor gives it the next message, not the one it already received", async () => {
  const shop = openShop(fixture);
  const send = (text: string) =>
    fixture.db.transaction((tx) => queue.send(tx, "answer", "ada", text));
  const id = await shop.run(async ({ step }) => {
    const answer = await step.waitFor("answer", "ada");
    await step("note", () => shop.act(`${answer}`));
    if (answer !== "yes") throw new FailJob("Refused.");
  });
  for (const text of ["no", "never"]) await send(text);
  await shop.drain();
  expect(await requeueFromStep(shop, id, "answer ada")).toEqual(["never"]);
  expect(await requeueFromStep(shop, id, "answer ada")).toEqual([]);
  await send("yes");
  await shop.drain();
  expect(shop.effects).toEqual(["no", "never", "yes"]);
});

test("requeueing from a step enqueues new child jobs for that step and later ones, but not for earlier ones", async () => {
  const shop = openShop(fixture, "flight");
  const id = await shop.run(async ({ step }) => {
    await step.job("effect", "visa", { as: "visa" });
    await step.job("effect", "hotel", { as: "hotel" });
    await step.job("keyed", "flight");
  });
  const flight = await shop.idOf("flight");
  expect(await requeueFromStep(shop, id, "hotel")).toEqual(["hotel", "flight"]);
  expect(await admin.requeue(fixture.db, flight)).toBe("replaced");
  expect(await shop.statusOf(id)).toBe("done");
});

test("requeueing a job from a step also requeues a failed child job that ran in parallel with that step", async () => {
  const shop = openShop(fixture, "flight");
  const id = await shop.run(({ step }) =>
    Promise.all([step.job("effect", "flight"), step("mail", () => shop.act("mail"))]),
  );
  expect(await requeueFromStep(shop, id, "mail")).toEqual(["mail", "flight"]);
  expect(await shop.statusOf(await shop.idOf("flight"))).toBe("done");
});

test("rejects a requeue that would reuse a child job's result although later steps may have undone its work", async () => {
  const shop = openShop(fixture, "flight");
  const id = await shop.run(shop.saga("keyed"));
  expect(await admin.requeue(fixture.db, id, { from: "hotel" })).toBe("keys_taken");
  expect(await admin.requeueMany(fixture.db, [id], { from: "flight" })).toMatchObject([
    { answer: "gave_up" },
  ]);
  expect(
    await admin.requeueMany(fixture.db, [id], { from: "hotel", reuseResults: true }),
  ).toMatchObject([{ answer: "requeued", despite: "keys_taken" }]);
});

test("returns no_such_step and changes nothing if the job lacks the named step", async () => {
  const shop = openShop(fixture, "letter");
  const id = await shop.add("effect", "letter");
  await shop.drain();
  expect(await admin.requeueMany(fixture.db, [id], { from: "pay" })).toEqual([
    { id, answer: "no_such_step", note: "It has no steps." },
  ]);
  expect(await shop.statusOf(id)).toBe("failed");
});

test.each([{ from: "" }, { from: 7 }, { from: "a\0" }, { from: "pay", fromStart: true }])(
  "rejects the requeue options %j",
  async (options) => {
    await expect(admin.requeue(fixture.db, 1, options as never)).rejects.toMatchObject({
      code: "INVALID_OPTION",
      message: expect.stringContaining("from"),
    });
  },
);
