import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin, type QueueAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const payload = z.enum(["wait", "fail", "done"]);
const queue = createQueue({
  jobs: { work: defineJob({ payload }), child: defineJob({ payload }) },
  context: { schema: z.string().optional(), tenant: (tenant) => tenant },
});
const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Runs a job of tenant "a". */
async function run(behavior: z.infer<typeof payload>): Promise<number> {
  const { id } = await queue.enqueueNow(fixture.db, "work", behavior, { context: "a" });
  await createDrain({
    queue,
    db: fixture.db,
    maxDuration: { minutes: 1 },
    retention: { done: "journal" },
    only: ["work"],
    handlers: {
      work: async ({ step, log }) => {
        await step("read", () => log.info("secret"));
        if (behavior === "fail") throw new FailJob("Down.");
        if (behavior === "wait") await step.job("child", "done");
      },
    },
  }).now();
  return id;
}

test("admin queries for one tenant do not find another tenant's job", async () => {
  const id = await run("wait");
  const read = (job: number | { id: number; tenant: string | null }) =>
    Promise.all([
      admin.getJob(fixture.db, job),
      admin.explainJob(fixture.db, job),
      admin.listSteps(fixture.db, job),
      admin.getStepDetails(fixture.db, job, { names: ["read"] }),
      admin.listOpenChildren(fixture.db, [job]),
      admin.readOutput(fixture.db, job),
    ]);
  const [known, unknown] = [await read(id), await read(id + 100)];
  for (const [index, result] of known.entries()) expect(result).not.toEqual(unknown[index]);
  expect(await read({ id, tenant: "a" })).toEqual(known);
  expect(await read({ id, tenant: "b" })).toEqual(unknown);
  expect(await read({ id, tenant: null })).toEqual(unknown);
});

test.each([
  ["cancel", "wait", "cancelled"],
  ["runNow", "wait", "waits"],
  ["requeue", "fail", "requeued"],
  ["skip", "fail", "not_holding"],
] as const)("%s treats another tenant's job as missing", async (change, behavior, answer) => {
  const id = await run(behavior);
  const before = await fixture.job(id);
  const foreign = { id, tenant: "b" };
  expect(await admin[change](fixture.db, foreign)).toBe("missing");
  expect(await fixture.job(id)).toEqual(before);
  expect(
    await fixture.db.transaction<unknown>((tx) =>
      admin[`${change}Many`](tx, [foreign, { id, tenant: "a" }]),
    ),
  ).toEqual([
    { id, answer: "missing" },
    { id, answer },
  ]);
});

test.each(["done", "fail"] as const)(
  "listJournal does not return another tenant's finished job (handler: %s)",
  async (behavior) => {
    const id = await run(behavior);
    expect((await admin.listJournal(fixture.db, { id, tenant: "a" })).entries).toMatchObject([
      { id },
    ]);
    expect((await admin.listJournal(fixture.db, { id, tenant: "b" })).entries).toEqual([]);
  },
);

test.each([
  { id: 1 },
  { id: 1, tenant: undefined },
  { id: 1, tenant: "" },
  { id: "1", tenant: "a" },
])("cancel and getJob throw if the job is identified by the invalid value %o", async (job) => {
  const plain: QueueAdmin = admin;
  for (const call of [plain.cancel, plain.getJob])
    await expect(call(fixture.db, job as never)).rejects.toMatchObject({ code: "INVALID_OPTION" });
});
