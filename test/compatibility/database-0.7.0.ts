import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { z } from "zod";
import { createReleasedTables } from "./released-tables.js";
import { importDrain, importRelease, type Release, type Version } from "./releases.js";

/** An app whose rows use what 0.7.0 added, on that release or a later one. */
export function createCardApp({ queue: { createQueue, defineJob } }: Release) {
  const job = defineJob({ payload: z.string(), maxAttempts: 1 });
  return createQueue({ jobs: { charge: job, receipt: job } });
}

/** Runs the due jobs. A charge catches the error of its step, and throws it a day later. */
export async function runCharges(
  release: Release,
  db: NodePgDatabase,
  callBank: () => Promise<void>,
): Promise<void> {
  await release.testing.drainJobs({
    queue: createCardApp(release),
    db,
    timeout: { minutes: 1 },
    handlers: {
      receipt() {},
      async charge({ step }) {
        try {
          await step("bank", callBank, { maxAttempts: 1 });
        } finally {
          await step.sleep("pause", { days: 1 });
        }
      },
    },
  });
}

/**
 * 0.7.0 added no kind of row, so this stores only what is new inside them: the details of a step's
 * error, and a retention period that other processes inherit.
 */
export async function createDatabase070(version: Version) {
  const database = await createReleasedTables(version);
  const { db } = database;
  const release = await importRelease(version);
  const queue = createCardApp(release);
  const { createDrain } = await importDrain(version);

  const recent = await queue.enqueueNow(db, "receipt", "recent");
  const expired = await queue.enqueueNow(db, "receipt", "expired");
  await createDrain({
    queue,
    db,
    handlers: { charge() {}, receipt() {} },
    retention: { done: { days: 365 } },
    maxDuration: { minutes: 1 },
  }).now();

  const charge = await queue.enqueueNow(db, "charge", "ada");
  const errors = [{ instancePath: "/card", message: "must be string" }];
  const invalid = Object.assign(new Error("validation failed"), { ajv: true, errors });
  await runCharges(release, db, () => Promise.reject(invalid));
  return { ...database, ids: { recent: recent.id, expired: expired.id, charge: charge.id } };
}
