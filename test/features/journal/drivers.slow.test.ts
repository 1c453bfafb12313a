import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { expect, test } from "vitest";
import { z } from "zod";
import { DATABASES } from "../../support/drivers.js";

const queue = createQueue({ jobs: defineJobs({ note: defineJob({ payload: z.object({}) }) }) });
const admin = createAdmin({ queue });

test.each(DATABASES)(
  "the journal of finished jobs can be written and read on $driver",
  async ({ open }) => {
    const { db, close } = await open();
    for (const idempotencyKey of ["a", "b"])
      await queue.enqueueNow(db, "note", {}, { idempotencyKey });
    const handlers = { note: () => undefined };
    await createDrain({
      queue,
      db,
      handlers,
      retention: { done: "journal" },
      maxDuration: { seconds: 20 },
    }).now();
    const filter = { name: "note", before: new Date("2200-01-01"), limit: 1 };
    const page = await admin.listJournal(db, filter);
    const last = await admin.listJournal(db, { ...filter, after: page.next });
    const entries = [...page.entries, ...last.entries].toSorted((a, b) => a.id - b.id);
    expect(entries).toMatchObject([{ idempotencyKey: "a" }, { idempotencyKey: "b" }]);
    expect(last.next).toBeNull();
    for (const { id } of entries) expect(await admin.getJob(db, id)).toBeUndefined();
    await close();
  },
);
