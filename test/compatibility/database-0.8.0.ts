import { AxiosError, AxiosHeaders } from "axios";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { z } from "zod";
import { createReleasedTables } from "./released-tables.js";
import { importDrain, importRelease, type Release, type Version } from "./releases.js";

const HIGH_RATE = { count: 10_000, perMs: 3_600_000 };

/** An app whose rows use what 0.8.0 added. `seat` is the payload that a deploy can change. */
export function createSeatApp(
  { queue: { createQueue, defineJob, failedJob } }: Release,
  seat: z.ZodString = z.string(),
) {
  return createQueue({
    jobs: {
      book: defineJob({ payload: z.string(), maxAttempts: 1 }),
      print: defineJob({ payload: seat, maxAttempts: 1, whenFailed: "refund" }),
      refund: defineJob({ payload: failedJob(seat) }),
      hook: defineJob({
        payload: z.object({ id: z.string(), delivery: z.number() }),
        idempotencyKey: ({ id }) => id,
        comparePayloads: false,
        queue: "hooks",
        limitKey: () => "acme",
      }),
    },
    limits: { hooks: { perKey: { starts: { count: 1, perMs: HIGH_RATE.perMs } } } },
  });
}

export const handlers = {
  book(): void {},
  print: (): Promise<void> => Promise.reject(new Error("No paper.")),
  refund(): void {},
  hook(): void {},
};

/**
 * Runs the due bookings. Each catches the errors of a step without and with options, and sleeps.
 *
 * @returns The service's errors, as the bookings that woke up saw them.
 */
export async function runBookings(
  release: Release,
  db: NodePgDatabase,
  reserve: () => Promise<void>,
): Promise<readonly unknown[]> {
  const errors: unknown[] = [];
  await release.testing.drainJobs({
    queue: createSeatApp(release),
    db,
    only: ["book"],
    timeout: { minutes: 1 },
    handlers: {
      ...handlers,
      async book({ step }) {
        const plain = await step("plain", reserve).catch((error: unknown) => error);
        const once = await step("once", reserve, { maxAttempts: 1 }).catch(
          (error: Error) => error.cause,
        );
        await step.sleep("pause", { days: 1 });
        errors.push(plain, once);
      },
    },
  });
  return errors;
}

function createConflict(): AxiosError {
  const config = { headers: new AxiosHeaders(), url: "/seats" };
  return new AxiosError(
    "Request failed with status code 409",
    "ERR_BAD_REQUEST",
    config,
    {},
    {
      status: 409,
      statusText: "Conflict",
      headers: new AxiosHeaders({ "retry-after": "30", location: "/seats/12A" }),
      data: { code: "seat_taken", seat: "12A", price: 90, isHeld: true, free: [{ seat: "12B" }] },
      config,
    },
  );
}

/**
 * 0.8.0 added no kind of row, so this stores only what is new inside them: the HTTP response of a
 * step's error, a follow-up that waits for a worker that can read it, a key whose payloads are not
 * compared, and a rate above 1,000.
 */
export async function createDatabase080(version: Version) {
  const database = await createReleasedTables(version);
  const { db } = database;
  const release = await importRelease(version);
  const queue = createSeatApp(release);
  const { createDrain } = await importDrain(version);

  const book = await queue.enqueueNow(db, "book", "12A");
  await runBookings(release, db, () => Promise.reject(createConflict()));

  const hook = await queue.enqueueNow(db, "hook", { id: "a", delivery: 1 });
  const admin = release.admin.createAdmin({ queue });
  await admin.setLimit(db, { queue: "hooks", limitKey: "acme" }, { starts: HIGH_RATE });

  await queue.enqueueNow(db, "print", "12A");
  const options = { db, handlers, maxDuration: { minutes: 1 }, instrumentation: { event() {} } };
  await createDrain({ ...options, queue, only: ["print", "hook"] }).now();
  await createDrain({ ...options, queue: createSeatApp(release, z.string().max(2)) }).now();
  return { ...database, ids: { book: book.id, hook: hook.id } };
}
