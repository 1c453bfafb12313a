import { createQueue, defineJob, defineJobs, type PgExecutor } from "drizzle-queue";
import { createAdmin, type QueueAdmin, type StoredJob, type TaggedJob } from "drizzle-queue/admin";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

declare const db: PgExecutor;
declare const maybe: string | undefined;

const payload = z.object({ tenant: z.string(), orderId: z.int().optional(), at: z.object({}) });
const jobs = defineJobs({
  invoice: defineJob({ payload, tags: ({ tenant, orderId }) => ({ tenant, order: orderId }) }),
  answer: defineJob({
    payload,
    result: z.string(),
    tags: ({ tenant }) => (tenant ? { user: tenant } : null),
  }),
  plain: defineJob({ payload }),
});
const admin = createAdmin({ queue: createQueue({ jobs }) });
const untagged = createAdmin({ queue: createQueue({ jobs: { plain: defineJob({ payload }) } }) });

test("admin filters accept only tag names that a job defines", async () => {
  const found = await admin.findJobs(db, { tags: { tenant: "acme", order: 7 }, status: ["done"] });
  expectTypeOf(found).toEqualTypeOf<readonly TaggedJob[]>();
  const ofKey = await admin.findJobs(db, { queue: "default", orderingKey: "a" });
  expectTypeOf(ofKey).toEqualTypeOf<readonly StoredJob[]>();
  await admin.cancelMany(db, { tags: { user: "ada" } });
  // @ts-expect-error No job has this tag.
  await admin.findJobs(db, { tags: { tenat: "acme" } });
  // @ts-expect-error An unknown tag is rejected even next to a known one.
  await admin.requeueMany(db, { tags: { tenant: "acme", ordr: 7 } });
  // @ts-expect-error The journal has the same tags.
  await admin.listJournal(db, { tags: { tenat: "acme" } });
  // @ts-expect-error No job of this queue has tags.
  await untagged.countTaggedJobs(db, { tags: { tenant: "acme" } });
});

test("a queue with tenants has the tag 'tenant', even if no job defines tags", async () => {
  const queue = createQueue({
    jobs: { plain: defineJob({ payload }) },
    context: { schema: z.string().optional(), tenant: (org) => org },
  });
  await createAdmin({ queue }).findJobs(db, { tags: { tenant: "acme" } });
  // @ts-expect-error The tag is not declared.
  await createAdmin({ queue }).findJobs(db, { tags: { order: 7 } });
});

test("a tag filter requires at least one tag with a defined value", async () => {
  // @ts-expect-error The tag filter is empty.
  await admin.cancelMany(db, { tags: {} });
  // @ts-expect-error The value may be missing.
  await admin.cancelMany(db, { tags: { tenant: maybe } });
});

test("the tags function receives the payload, and must return strings or numbers", () => {
  // @ts-expect-error A tag value cannot be an object.
  defineJob({ payload, tags: ({ at }) => ({ at }) });
  // @ts-expect-error The payload has no such field.
  defineJob({ payload, tags: ({ customer }) => ({ customer }) });
});

test("every admin is assignable to the default QueueAdmin type, which accepts any tag", async () => {
  const all: readonly QueueAdmin[] = [admin, untagged];
  const named: QueueAdmin<"plain"> = untagged;
  expectTypeOf(await all[0]?.listJobIds(db, { tags: { any: 1 } })).toExtend<
    readonly number[] | undefined
  >();
  expectTypeOf(named).toExtend<QueueAdmin>();
});
