/** `test/compile-errors/` also compiles this file without `exactOptionalPropertyTypes`. */
import { createQueue, defineJob, type PgExecutor } from "drizzle-queue";
import { type ByTags, createAdmin, type JobSelection, type QueueAdmin } from "drizzle-queue/admin";
import { test } from "vitest";
import { z } from "zod";

declare const db: PgExecutor;
declare const maybe: string | undefined;
declare const maybeDate: Date | undefined;
declare const maybePayload: { user: string } | undefined;

const mail = defineJob({ payload: z.object({}), tags: () => ({ tenant: "a" }) });
const admin = createAdmin({ queue: createQueue({ jobs: { mail } }) });
const tags = { tenant: "acme" };

test("a bulk call rejects a filter that may be undefined", async () => {
  // @ts-expect-error The name may be undefined.
  await admin.cancelMany(db, { tags, name: maybe });
  // @ts-expect-error The payload may be undefined.
  await admin.cancelMany(db, { tags, payload: maybePayload });
  // @ts-expect-error The queue is undefined.
  await admin.requeueMany(db, { tags, queue: undefined });
  // @ts-expect-error The conditions may be undefined.
  await admin.runNowMany(db, { tags, where: maybe });
  // @ts-expect-error The tenant may be undefined.
  await admin.skipMany(db, { queue: "default", orderingKey: "k", tenant: maybe });
  // @ts-expect-error The time may be undefined.
  await admin.listJobIds(db, { status: "queued", enqueuedSince: maybeDate });
  const filter = { tags, name: maybe };
  // @ts-expect-error The filter is in a variable.
  await (admin as QueueAdmin).cancelMany(db, filter);
  // @ts-expect-error The filter is misspelled.
  await admin.cancelMany(db, { tags, nmae: "mail" });
});

test("a search by tags rejects only an owner that may be undefined", async () => {
  // @ts-expect-error The payload may be undefined.
  await admin.findJobs(db, { tags, payload: maybePayload });
  // @ts-expect-error The conditions may be undefined.
  await admin.countTaggedJobs(db, { tags, where: maybe });
  await admin.findJobs(db, { tags, name: maybe, since: maybeDate });
});

test("a bulk call accepts omitted filters, and the exported filter types", async () => {
  await admin.cancelMany(db, { tags, name: "mail", payload: { user: "ada" }, status: ["queued"] });
  await admin.listJobIds(db, { status: "failed", ...(maybeDate && { since: maybeDate }) });
  await admin.listJobIds(db, maybe ? { status: "failed", name: maybe } : { tags });
  const list = (filter: JobSelection | ByTags<typeof tags>) => admin.listJobIds(db, filter);
  await admin.cancelMany(db, await list({ status: "queued" }));
});
