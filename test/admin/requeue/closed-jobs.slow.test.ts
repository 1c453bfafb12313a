/** Bulk requeues must not revive work that the app has refunded, or that has expired. */
import { createQueue, defineJob, defineJobs, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import type { Retention } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { browse, type PageResponse } from "../../dashboard/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { openShop, queue, type Shop } from "./fixture.js";

/** An admin without job definitions, like the one that the CLI uses. */
const admin = createAdmin({ queue: { jobs: {}, tables: queue.tables } });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const results = (jobs: readonly { readonly answer: string }[]): string[] =>
  jobs.map(({ answer }) => answer);

/** A step function that throws a retryable error while its service is down. */
const callService = (shop: Shop, name: string) => (): string => {
  if (shop.down.has(name)) throw new Error(`${name} is down.`);
  return shop.act(name);
};

describe("a durable function that refunds in its last attempt", () => {
  test.each(["rethrows", "throws another error", "refunds in a child job", "fails to refund"])(
    "a bulk requeue does not rerun the failed shipping step if the handler's catch block %s",
    async (variant) => {
      const shop = openShop(fixture, "ship", variant === "fails to refund" ? "refund" : "");
      shop.flows["order"] = async ({ step, job }) => {
        await step("charge", callService(shop, "charge"));
        try {
          await step("ship", callService(shop, "ship"));
        } catch (error) {
          if (!job.isLastAttempt) throw error;
          if (variant === "refunds in a child job") await step.job("effect", "refund");
          else await step("refund", callService(shop, "refund"));
          throw variant === "throws another error" ? new Error("Refunded.") : error;
        }
      };
      await shop.add("flow", "order", { maxAttempts: 2 });
      await shop.drain(true);
      if (variant === "fails to refund") {
        // This requeue only completes the refund.
        await shop.requeueAll();
        await shop.drain(true);
      }
      expect(results(await shop.requeueAll())).toEqual(["gave_up"]);
      expect(shop.effects).toEqual(["charge", "refund"]);
    },
  );

  test("a bulk requeue still skips the refunded job after an operator has cancelled it", async () => {
    const shop = openShop(fixture, "ship");
    const id = await shop.run(
      ({ step }) =>
        step("ship", callService(shop, "ship")).catch(async (error: unknown) => {
          await step("refund", callService(shop, "refund"));
          throw error;
        }),
      "ada",
    );
    await fixture.rows("update queue_jobs set holds_key = true");
    expect(await admin.cancel(fixture.db, id)).toBe("cancelled");
    expect(results(await shop.requeueAll("cancelled"))).toEqual(["gave_up"]);
  });
});

describe("a job whose startWithin has passed", () => {
  const expire = () => fixture.rows("update queue_jobs set start_by = now() where name = 'code'");

  test.each(["failed", "cancelled"] as const)(
    "a bulk requeue skips the expired job if it is %s",
    async (status) => {
      const shop = openShop(fixture);
      const id = await shop.add("code", "1234");
      if (status === "cancelled") await admin.cancel(fixture.db, id);
      await expire();
      await shop.drain();
      expect(await shop.requeueAll(status)).toEqual([
        { id, answer: "gave_up", note: expect.stringContaining("startWithin") },
      ]);
      expect((await browse(fixture).get(`/jobs/${id}`)).text).toContain("A bulk requeue skips it");
      expect(await admin.requeue(fixture.db, id)).toBe("requeued");
    },
  );

  test("a bulk requeue includes an expired child job only if its parent is requeued too", async () => {
    const shop = openShop(fixture);
    await admin.pauseQueue(fixture.db, "codes");
    const id = await shop.run(({ step }) => step.job("code", "1234"));
    await expire();
    await admin.resumeQueue(fixture.db, "codes");
    await shop.drain();
    const child = await shop.idOf("1234");
    expect(results(await admin.requeueMany(fixture.db, [child]))).toEqual(["gave_up"]);
    expect(results(await shop.requeueAll())).toEqual(["requeued", "requeued"]);
    expect(await shop.statusOf(id)).toBe("done");
  });
});

describe("a job that enqueues a refund job when it fails", () => {
  test.each([
    ["its handler throws", "attempts = 0"],
    ["its worker dies", "status = 'running', attempts = 1, lease_version = 1, lease_until = now()"],
    ["its payload is unreadable", "payload = '7', payload_version = 0"],
  ])("a bulk requeue skips the job unless forced, if it failed because %s", async (_, change) => {
    const shop = openShop(fixture, "ship");
    const id = await shop.add("refunded", "ship");
    await fixture.rows(`update queue_jobs set ${change}`);
    await shop.drain();
    expect(await admin.requeueMany(fixture.db, [id])).toEqual([
      { id, answer: "gave_up", note: expect.stringContaining('"followUp"') },
    ]);
    expect(await admin.requeueMany(fixture.db, [id], { force: true })).toMatchObject([
      { answer: "requeued", despite: "gave_up" },
    ]);
  });

  test.each([
    ["refunded", "effect", ["gave_up", "handled"]],
    ["flow", "refunded", ["gave_up", "gave_up"]],
  ] as const)(
    "a bulk requeue skips a parent (%s) and its child (%s) if either was refunded",
    async (parent, child, expected) => {
      const shop = openShop(fixture, "ship");
      shop.flows["order"] = ({ step }) => step.job(child as "effect", "ship");
      await shop.add(parent, "order");
      await shop.drain();
      expect(results(await shop.requeueAll())).toEqual(expected);
      expect(shop.effects).toEqual(["follow-up"]);
    },
  );

  test("a bulk requeue still skips the refunded job after an operator has cancelled it", async () => {
    const shop = openShop(fixture, "ship");
    const id = await shop.add("refunded", "ship");
    await shop.drain();
    await fixture.rows("update queue_jobs set holds_key = true, ordering_key = id");
    expect(await admin.cancel(fixture.db, id)).toBe("cancelled");
    expect(results(await shop.requeueAll("cancelled"))).toEqual(["gave_up"]);
  });

  test("a bulk requeue still skips the job after it was requeued by id and failed again", async () => {
    const shop = openShop(fixture, "ship");
    const id = await shop.add("refunded", "ship");
    await shop.drain();
    await admin.requeue(fixture.db, id);
    await shop.drain();
    expect(results(await admin.requeueMany(fixture.db, [id]))).toEqual(["gave_up"]);
    const job = await admin.getJob(fixture.db, id);
    expect(job?.errors.map((error) => "whenFailed" in error)).toEqual([false, false]);
  });

  test("the job can be requeued if it was cancelled before failing, so no refund was enqueued", async () => {
    const shop = openShop(fixture, "ship");
    shop.flows["order"] = async () => {
      await fixture.rows("update queue_jobs set cancel_requested_at = now()");
      shop.act("ship");
    };
    const id = await shop.add("refunded", "order");
    await shop.drain();
    expect(await admin.requeueMany(fixture.db, [id])).toEqual([{ id, answer: "requeued" }]);
  });

  test.each([{ compensates: true }, { job: "a", compensates: 1 }, { job: "a", compensate: true }])(
    "defineJob rejects the malformed whenFailed option %o",
    (whenFailed) => {
      expect(() => defineJob({ payload: z.string(), whenFailed } as never)).toThrow(/whenFailed/);
    },
  );
});

test("requeueMany requeues a job whose whenFailed job only sends an alert", async () => {
  const shop = openShop(fixture, "ship");
  const id = await shop.add("alerted", "ship");
  await shop.drain();
  expect(await shop.requeueAll()).toEqual([{ id, answer: "requeued" }]);
});

/** Submits the form that has this button. */
function click({ body }: PageResponse, label: string, path: string): Promise<PageResponse> {
  const form = body.match(/<form.*?<\/form>/gs)?.find((each) => each.includes(`>${label}<`)) ?? "";
  const fields = [...form.matchAll(/name="(\w+)" value="([^"]*)"/g)].map((match) => match.slice(1));
  return browse(fixture).post(path, Object.fromEntries(fields));
}

describe("the dashboard", () => {
  const FAILED = "/jobs?status=failed";

  test("a bulk requeue needs confirmation if whenFailed sent an alert, and must be forced if it issued a refund", async () => {
    const shop = openShop(fixture, "ship");
    const ids = [await shop.add("alerted", "ship"), await shop.add("refunded", "ship")];
    await shop.drain();
    const confirmation = await browse(fixture).post(FAILED, { action: "requeue:all" });
    expect(confirmation.text).toMatch(/follow-up .*followUp.* for 1 job\b/);
    expect(await Promise.all(ids.map(shop.statusOf))).toEqual(["failed", "failed"]);
    const skipped = await click(confirmation, "Requeue", FAILED);
    expect(await Promise.all(ids.map(shop.statusOf))).toEqual(["queued", "failed"]);
    await click(skipped, "Requeue anyway", FAILED);
    expect(await Promise.all(ids.map(shop.statusOf))).toEqual(["queued", "queued"]);
  });

  test("asks for confirmation before force-requeueing a job whose failure enqueued an alert job", async () => {
    const shop = openShop(fixture, "ship");
    await shop.run(({ step }) => step.job("alerted", "ship").catch(() => null));
    const id = await shop.idOf("ship");
    const skipped = await browse(fixture).post(FAILED, { action: "requeue:all" });
    const confirmation = await click(skipped, "Requeue anyway", FAILED);
    expect(await shop.statusOf(id)).toBe("failed");
    await click(confirmation, "Requeue", FAILED);
    expect(await shop.statusOf(id)).toBe("queued");
  });

  test("asks for confirmation before requeueing a child job whose parent's whenFailed job has run", async () => {
    const shop = openShop(fixture, "ship");
    shop.flows["order"] = ({ step }) => step.job("effect", "ship");
    await shop.add("alerted", "order");
    await shop.drain();
    const { text } = await browse(fixture).post(`${FAILED}&name=effect`, { action: "requeue:all" });
    expect(text).toContain("A follow-up");
  });

  test('offers "Requeue anyway" only for the jobs that a bulk requeue skipped', async () => {
    const shop = openShop(fixture, "mail");
    await shop.run(({ step }) =>
      Promise.allSettled(
        ["a", "b", "c", "d", "e", "f"].map((as) => step.job("effect", "mail", { as })),
      ).then(() => null),
    );
    const preview = await click(await browse(fixture).get(), "Requeue 6", "");
    const skipped = await click(preview, "Requeue 0 jobs", "");
    const later = await shop.add("effect", "mail");
    await shop.drain();
    expect((await click(skipped, "Requeue anyway", "")).text).toContain("6 requeued");
    expect(await admin.listJobIds(fixture.db, { status: "failed" })).toEqual([later]);
  });
});

describe("a failed debounced job", () => {
  const prices = createQueue({
    jobs: defineJobs({
      price: defineJob({
        payload: z.number(),
        orderingKey: () => "product",
        debounce: { delay: { seconds: 0 }, maxDelay: { minutes: 1 } },
      }),
    }),
  });

  /** Enqueues and runs a price job. The job fails if the price is 11. */
  async function run(price: number, retention: Retention = {}): Promise<number> {
    const { id } = await prices.enqueueNow(fixture.db, "price", price);
    const handlers = {
      price: (): void => {
        if (price === 11) throw new FailJob("Down.");
      },
    };
    await createDrain({
      queue: prices,
      db: fixture.db,
      handlers,
      retention,
      maxDuration: { minutes: 1 },
    }).now();
    return id;
  }
  const skipId = () => fixture.rows("select nextval('queue_jobs_id_seq')");

  test.each([
    ["journal", "outdated", "outdated"],
    [0, "unknown", "requeued"],
  ] as const)(
    "is not requeued once a newer job has completed (retention: %s, result: %s, if forced: %s)",
    async (done, plain, forced) => {
      await run(10);
      const id = await run(11, { done });
      await run(12, { done });
      expect(await admin.requeue(fixture.db, id)).toBe(plain);
      expect(await admin.requeue(fixture.db, id, { force: true })).toBe(forced);
    },
  );

  test.each<Retention>([{}, { done: "keep" }, { done: "journal" }])(
    "requeue does not mistake a gap in the id sequence for a newer job that was deleted (retention: %o)",
    async (retention) => {
      const id = await run(11, retention);
      await skipId();
      expect(await admin.requeue(fixture.db, id)).toBe("requeued");
    },
  );

  test("requeue returns 'unknown' if a newer job with the same key may have been pruned", async () => {
    const id = await run(11);
    await skipId();
    await fixture.rows("update queue_jobs set finished_at = now() - interval '8 days'");
    expect(await admin.requeue(fixture.db, id)).toBe("unknown");
    const path = `/jobs/${id}`;
    await click(
      await click(await browse(fixture).get(path), "Requeue", path),
      "Requeue anyway",
      path,
    );
    expect(await fixture.job(id)).toMatchObject({ status: "queued" });
  });
});
