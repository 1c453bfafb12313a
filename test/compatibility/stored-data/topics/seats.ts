import { expect } from "vitest";
import { z } from "zod";
import type { Release } from "../../releases.js";
import { defineTopic } from "../topic.js";

const HOUR = { hours: 1 };

/** `seat` is the payload that a deploy can change. */
function createSeatApp(
  { queue: { createQueue, defineJob, failedJob } }: Release,
  seat: z.ZodString = z.string(),
) {
  return createQueue({
    jobs: {
      print: defineJob({ payload: seat, queue: "seats", maxAttempts: 1, whenFailed: "release" }),
      release: defineJob({ payload: failedJob(seat), queue: "seats" }),
      hook: defineJob({
        payload: z.object({ id: z.string(), delivery: z.number() }),
        idempotencyKey: ({ id }) => id,
        comparePayloads: false,
        queue: "hooks",
        limitKey: () => "acme",
      }),
    },
    limits: { hooks: { perKey: { starts: { count: 1, per: HOUR } } } },
  });
}

const handlers = {
  print: (): Promise<void> => Promise.reject(new Error("No paper.")),
  release(): void {},
  hook(): void {},
};
const settings = {
  handlers,
  maxDuration: { minutes: 1 },
  longestRun: { print: { seconds: 1 } },
  instrumentation: { event(): void {} },
};

export const seats = defineTopic({
  title: "unread follow-ups, uncompared payloads and high rates",
  since: "0.8.0",
  async write({ release, db }) {
    const { createDrain } = release.drain;
    const queue = createSeatApp(release);
    const hook = await queue.enqueueNow(db, "hook", { id: "a", delivery: 1 });
    const admin = release.admin.createAdmin({ queue });
    const starts = { count: 10_000, per: HOUR };
    await admin.setLimit(db, { queue: "hooks", limitKey: "acme" }, { starts });
    await queue.enqueueNow(db, "print", "12A");
    await createDrain({ ...settings, db, queue, only: ["print", "hook"] }).now();
    await createDrain({ ...settings, db, queue: createSeatApp(release, z.string().max(2)) }).now();
    return { hook: hook.id };
  },
  tests: {
    async "a follow-up that a worker could not read gets the original payload"(upgraded) {
      const { release, db, pool } = upgraded;
      const { rows } = await pool.query(
        "select status, last_error from queue_jobs where name = 'release'",
      );
      expect(rows).toEqual([{ status: "queued", last_error: expect.stringContaining("payload") }]);
      const released: unknown[] = [];
      const drain = release.drain.createDrain({
        ...settings,
        queue: createSeatApp(release),
        db,
        handlers: { ...handlers, release: ({ payload }) => void released.push(payload.payload) },
      });
      await drain.now();
      expect(released).toEqual(["12A"]);
    },

    async "a changed payload is a duplicate with comparePayloads: false"({ release, db }, ids) {
      const payload = { id: "a", delivery: 2 };
      const duplicate = await createSeatApp(release).enqueueNow(db, "hook", payload);
      expect(duplicate).toMatchObject({ id: ids.hook, created: false });
    },

    async "an override of 10,000 starts replaces the rate, which is used up"({ release, db }) {
      const queue = createSeatApp(release);
      await queue.enqueueNow(db, "hook", { id: "b", delivery: 1 });
      const drain = release.drain.createDrain({ ...settings, queue, db, only: ["hook"] });
      expect(await drain.now()).toMatchObject({ done: 1 });
    },
  },
});
