import { FailJob } from "drizzle-queue";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { admin, openShop, queue, type Shop } from "../../../admin/requeue/fixture.js";
import { runCommand } from "../../../cli/command-line.js";
import { importRelease, PREVIOUS_VERSION } from "../../../compatibility/releases.js";
import { browse } from "../../../dashboard/fixture.js";
import { type Fixture, openFixture } from "../../../support/fixture.js";

const { admin: previous } = await importRelease(PREVIOUS_VERSION);

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const TWO_ATTEMPTS = { maxAttempts: 2, backoff: () => 0 };
const DAILY_RETRY = { maxAttempts: 3, backoff: { days: 1 } };

/**
 * Returns a step function that logs each attempt in `shop.effects`, and throws a retryable error
 * while the named service is down.
 */
const retryableStep = (shop: Shop, name: string) => (): void => {
  shop.effects.push(`try ${name}`);
  if (shop.down.has(name)) throw Object.assign(new Error(`<${name}> is down.`), { code: "DOWN" });
};

describe("requeueing a job with failed steps", () => {
  test("resets the attempts of a permanently failed step", async () => {
    const shop = openShop(fixture, "card");
    const id = await shop.run(({ step }) =>
      step("card", retryableStep(shop, "card"), TWO_ATTEMPTS),
    );
    expect(await admin.requeueMany(fixture.db, [id])).toEqual([{ id, answer: "requeued" }]);
    await shop.drain();
    expect(shop.effects).toHaveLength(4);
    await shop.requeueAll();
    expect(await shop.statusOf(id)).toBe("done");
  });

  test("resets the attempts of a step that is in retry backoff", async () => {
    const shop = openShop(fixture, "card");
    const id = await shop.run(({ step }) => step("card", retryableStep(shop, "card"), DAILY_RETRY));
    await admin.cancel(fixture.db, id);
    await admin.requeue(fixture.db, id);
    await shop.drain();
    expect(shop.effects).toHaveLength(2);
    expect((await admin.listSteps(fixture.db, id)).steps).toMatchObject([{ attempts: 1 }]);
  });

  test("retries every step that failed in parallel", async () => {
    const shop = openShop(fixture, "a", "b");
    const id = await shop.run(async ({ step }) => {
      const results = await Promise.allSettled([
        step("a", retryableStep(shop, "a"), { maxAttempts: 1 }),
        step("b", retryableStep(shop, "b"), TWO_ATTEMPTS),
      ]);
      if (results.some(({ status }) => status === "rejected")) throw new FailJob("Not all.");
    });
    expect(await shop.requeueAll()).toEqual([{ id, answer: "requeued" }]);
    expect(await shop.statusOf(id)).toBe("done");
  });

  test.each([
    ["an error", undefined, "mail"],
    ["a permanent failure", { maxAttempts: 1 }, "mail"],
    ["a permanent failure and its fallback threw", { maxAttempts: 1 }, "invoice"],
  ])("does not retry a step after the handler caught %s", async (_, options, failing) => {
    const shop = openShop(fixture, "card", failing);
    const id = await shop.run(async ({ step }) => {
      const card = retryableStep(shop, "card");
      await (options === undefined ? step("card", card) : step("card", card, options)).catch(() =>
        step("invoice", () => shop.act("invoice")),
      );
      await step("mail", () => shop.act("mail"));
    });
    expect(await shop.requeueAll()).toEqual([{ id, answer: "requeued" }]);
    expect(shop.effects).toEqual(["try card", "invoice", "mail"]);
  });

  test.each<[string, (error: unknown) => unknown, boolean]>([
    ["rethrows it", (error) => error, true],
    ["throws FailJob", () => new FailJob("No flight."), false],
    ["throws FailJob with it as the cause", (cause) => new FailJob("No flight.", { cause }), true],
  ])(
    "a bulk requeue skips a job whose handler runs a compensating step and then %s",
    async (_, wrap, isRetried) => {
      const shop = openShop(fixture, "flight");
      const id = await shop.run(async ({ step }) => {
        await step("flight", retryableStep(shop, "flight"), { maxAttempts: 1 }).catch(
          async (error) => {
            await step("undo", () => shop.act("undo"));
            throw wrap(error);
          },
        );
      });
      expect(await shop.requeueAll()).toMatchObject([
        { answer: "gave_up", note: expect.stringContaining('after "flight" failed') },
      ]);
      expect(await admin.requeue(fixture.db, id)).toBe("requeued");
      await shop.drain();
      expect(shop.effects).toEqual(["try flight", "undo", ...(isRetried ? ["try flight"] : [])]);
      expect(await shop.statusOf(id)).toBe(isRetried ? "done" : "failed");
    },
  );

  test("requeueing from a step whose error was caught retries it and discards its fallback step", async () => {
    const shop = openShop(fixture, "card", "mail");
    const id = await shop.run(async ({ step }) => {
      await step("card", retryableStep(shop, "card")).catch(() => step("invoice", () => "sent"));
      await step("mail", () => shop.act("mail"));
    });
    shop.down.clear();
    await admin.requeue(fixture.db, id, { from: "card" });
    await shop.drain();
    expect((await admin.listSteps(fixture.db, id)).steps).toMatchObject([
      { name: "card", hasFailed: false },
      { name: "mail" },
    ]);
  });

  test("a bulk requeue skips a failed child job that had already lost its parent's step.race", async () => {
    const shop = openShop(fixture, "slow");
    const id = await shop.run(async ({ step }) => {
      await step.race([step.job("effect", "slow"), step.sleep("limit", new Date(0))]);
      throw new FailJob("Too slow.");
    });
    expect(await shop.requeueAll()).toMatchObject([
      { id, answer: "requeued" },
      { answer: "handled" },
    ]);
    expect(shop.effects).toEqual([]);
  });

  test.each([
    ["a requeue", {}],
    ["a requeue from a later step", { from: "mail" }],
  ])(
    "does not retry a step that lost a step.race while waiting for its retry (%s)",
    async (_, options) => {
      const shop = openShop(fixture, "card", "mail", "letter");
      const id = await shop.run(async ({ step }) => {
        // This child fails before the race is decided, and is requeued with its parent.
        const letter = Promise.allSettled([step.job("effect", "letter")]);
        await step.race([
          step("card", retryableStep(shop, "card"), DAILY_RETRY),
          step.waitFor("answer", "ada"),
        ]);
        await step("mail", () => shop.act("mail"));
        await letter;
      });
      await fixture.db.transaction((tx) => queue.send(tx, "answer", "ada", "by invoice"));
      await shop.drain();
      shop.down.clear();
      expect(await admin.requeue(fixture.db, id, options)).toBe("requeued");
      await shop.drain();
      expect(shop.effects.filter((effect) => effect !== "letter")).toEqual(["try card", "mail"]);
      expect((await admin.listSteps(fixture.db, id)).steps).toContainEqual(
        expect.objectContaining({ name: "card", hasLost: true, attempts: 1 }),
      );
    },
  );

  test("retries a step whose retries were cut short by a timeout in step.race", async () => {
    const shop = openShop(fixture, "card");
    const id = await shop.run(({ step }) =>
      step.race([
        step("card", retryableStep(shop, "card"), DAILY_RETRY),
        step
          .waitFor("answer", "ada", { hours: 1 })
          .then(() => Promise.reject(new FailJob("Late."))),
      ]),
    );
    // Expire the wait but keep its one-hour duration, which the requeue reuses.
    await fixture.rows(
      "update queue_steps set started_at = now() - interval '1 hour', due_at = now() where kind = 'message'",
    );
    await fixture.rows("update queue_jobs set available_at = now()");
    await shop.drain();
    expect(await shop.requeueAll()).toEqual([{ id, answer: "requeued" }]);
    expect(shop.effects).toEqual(["try card"]);
    const { steps } = await admin.listSteps(fixture.db, id);
    expect(steps.find(({ name }) => name === "card")).toMatchObject({ endedAt: null });
  });

  test("resets the timeout in a step.race, so that the retried child job has time to win", async () => {
    const shop = openShop(fixture, "charge");
    const id = await shop.run(({ step }) =>
      step.race([step.job("effect", "charge"), step.sleep("limit", { hours: 1 })]),
    );
    await fixture.rows("update queue_steps set due_at = now() where kind = 'sleep'");
    await fixture.rows("update queue_jobs set priority = 9 where name = 'effect'");
    await shop.requeueAll();
    expect((await admin.getJob(fixture.db, id))?.result).toBe("charge");
  });

  test(`retries a permanently failed step when requeued by the ${PREVIOUS_VERSION} admin`, async () => {
    const shop = openShop(fixture, "card");
    const id = await shop.run(async ({ step }) => {
      await step("card", retryableStep(shop, "card"), TWO_ATTEMPTS);
      await step.waitFor("answer", "ada");
    });
    const requeue = async (): Promise<void> => {
      expect(await previous.createAdmin({ queue }).requeue(fixture.db, id)).toBe("requeued");
      await shop.drain();
    };
    await requeue();
    expect(shop.effects).toHaveLength(4);
    shop.down.clear();
    await requeue();
    expect((await admin.listSteps(fixture.db, id)).steps).toMatchObject([
      { name: "card", hasFailed: false },
      { name: "answer ada" },
    ]);
    await fixture.db.transaction((tx) => queue.send(tx, "answer", "ada", "yes"));
    await shop.drain();
    expect(await shop.statusOf(id)).toBe("done");
  });
});

test("the admin, CLI and dashboard show caught errors, failed steps, lost races and backoffs", async () => {
  const shop = openShop(fixture, "cache", "card", "mail");
  const id = await shop.run(async ({ step }) => {
    await step("cache", retryableStep(shop, "cache")).catch(() => undefined);
    await step("card", retryableStep(shop, "card"), TWO_ATTEMPTS).catch(() => undefined);
    await step.race([step.waitFor("answer", "ada"), step.sleep("limit", new Date(0))]);
    await step("note", () => null);
    await step("mail", retryableStep(shop, "mail"), DAILY_RETRY);
  });
  const error = { name: "Error", code: "DOWN", message: "<cache> is down." };
  const { steps } = await admin.listSteps(fixture.db, id);
  expect(steps).toMatchObject([
    { kind: "step", name: "cache", hasFailed: true, error, valueBytes: 0 },
    { kind: "step", name: "card", hasFailed: true, attempts: 2 },
    { kind: "sleep", name: "limit" },
    { kind: "message", name: "answer ada", hasFailed: false, hasLost: true },
    { kind: "step", name: "note" },
    { kind: "sleep", name: "mail", endedAt: null, attempts: 1, error: { code: "DOWN" } },
  ]);
  expect((await admin.explainJob(fixture.db, id))?.[0]?.text).toMatch(
    /^Waiting for attempt 2 of step "mail" at .*\. The last attempt threw DOWN: <mail> is down\.$/,
  );
  const { output } = await runCommand(["job", String(id)], { databaseUrl: fixture.url });
  const { text } = await browse(fixture).get(`/jobs/${id}`);
  for (const label of ["error caught", "failed 2 times", "lost a race", "waiting for attempt 2"]) {
    expect(output).toContain(label);
    expect(text).toContain(label);
  }
  expect(output).toContain("DOWN: <cache>");
  expect(text).toContain("DOWN: &lt;cache&gt; is down.");
});

test("runNow and drainJobs with runsScheduled both end a step's retry backoff", async () => {
  const shop = openShop(fixture, "card");
  const id = await shop.run(({ step }) => step("card", retryableStep(shop, "card"), DAILY_RETRY));
  expect(await admin.runNow(fixture.db, id)).toBe("due");
  await shop.drain();
  expect(shop.effects).toHaveLength(2);
  await shop.drain(true);
  expect(shop.effects).toHaveLength(3);
  expect(await shop.statusOf(id)).toBe("failed");
});
