import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { afterAll, afterEach, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { browse } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
const actions: object[] = [];
const queue = createQueue({
  jobs: { bill: defineJob({ payload: z.object({ at: z.string() }), earlierNames: ["charge"] }) },
  context: { schema: z.string().nullable(), tenant: (tenant) => tenant },
  instrumentation: {
    event: (event) => void (event.type === "admin.action" && actions.push(event)),
  },
});
const admin = createAdmin({ queue });
const timing = { every: { days: 30 }, startAt: new Date("2070-01-01Z") };
const payload = ({ dueAt }: { dueAt: Date }) => ({ at: dueAt.toISOString() });
const schedules = { monthly: { job: "bill", payload, ...timing } } as const;
const user = { name: "bill", key: "ada", tenant: "acme" };
const store = (context: string | null, key: string) =>
  db.transaction((tx) =>
    queue.schedule(tx, "bill", {}, { key, context, dueAtField: "at", ...timing }),
  );
const cli = (...args: string[]) => runInProcess(args, fixture.url);

beforeEach(async () => {
  actions.length = 0;
  await store("acme", "ada");
  await using scheduler = createScheduler({ queue, db, schedules });
  await scheduler.start();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test.each([
  {
    target: "monthly",
    run: (options: object) => admin.runSchedule(db, "monthly", { schedules, ...options }),
    remove: () => admin.removeSchedule(db, "monthly"),
  },
  {
    target: "bill",
    run: (options: object) => admin.runUserSchedule(db, user, options),
    remove: () => admin.removeUserSchedule(db, user),
  },
])(
  "runs $target once for each request, removes it, and reports each action",
  async ({ target, run, remove }) => {
    const requestedAt = new Date("2020-01-01Z");
    const result = await run({ requestedAt });
    const [job] = await fixture.rows("delete from queue_jobs returning id::int, payload");
    expect(result).toEqual({ outcome: "enqueued", jobId: job?.["id"] });
    expect(job?.["payload"]).toEqual({ at: requestedAt.toISOString() });
    expect(await run({ requestedAt })).toEqual({ outcome: "repeated" });
    expect(await run({})).toMatchObject({ outcome: "enqueued" });
    expect([await remove(), await remove(), await run({})]).toEqual([
      "removed",
      "missing",
      { outcome: "missing" },
    ]);
    expect(actions).toMatchObject([
      { action: "runSchedule", target, jobIds: [job?.["id"]] },
      { action: "runSchedule", outcome: "unchanged" },
      { action: "runSchedule", outcome: "changed" },
      { action: "removeSchedule", target, outcome: "changed" },
      { action: "removeSchedule", outcome: "unchanged" },
      { action: "runSchedule", outcome: "unchanged" },
    ]);
  },
);

test.each<[string, () => Promise<unknown>]>([
  ['has no "toString"', () => admin.runSchedule(db, "toString", { schedules })],
  ["runSchedule()", () => admin.runSchedule(db, "monthly", undefined as never)],
  ["not a transaction", () => db.transaction((tx) => admin.runUserSchedule(tx as never, user))],
  ["not in the future", () => admin.runUserSchedule(db, user, { requestedAt: timing.startAt })],
  ["Pass the tenant", () => admin.removeUserSchedule(db, { name: "bill", key: "ada" })],
  ["cannot be combined", () => admin.listUserSchedules(db, { ...user, anyTenant: true })],
])("rejects a call: %s", async (text, call) => {
  await expect(call()).rejects.toMatchObject({
    code: "INVALID_OPTION",
    message: expect.stringContaining(text),
  });
  expect(actions).toEqual([]);
});

test("finds a plain key in every tenant, but removes it only in the named one", async () => {
  await store('a":b\\', "ada");
  await store(null, "ada");
  await store("acme", 'x":ada');
  const count = async (...args: string[]) =>
    JSON.parse((await cli("user-schedules", "--json", "--key", ...args)).output).userSchedules
      .length;
  expect([
    await count("ada"),
    await count("ada", "--tenant", "acme"),
    await count('tenant:"acme":ada'),
  ]).toEqual([3, 1, 1]);
  expect(
    (await browse(fixture, { queue }).get("/schedules?key=ada")).text.match(/@every/g),
  ).toHaveLength(4);
  const remove = (...args: string[]) => cli("remove-schedule", "charge", "--key", "ada", ...args);
  expect(await remove()).toMatchObject({ code: 0 });
  expect(await remove()).toMatchObject({
    code: 1,
    output: expect.stringContaining("add --tenant"),
  });
  expect(await remove("--tenant", "acme")).toMatchObject({ code: 0 });
  expect(await count("ada")).toBe(1);
  expect(await cli("remove-schedule", "monthly", "--tenant", "acme")).toMatchObject({ code: 2 });
  expect(await cli("remove-schedule", "monthly")).toMatchObject({ code: 0 });
});
