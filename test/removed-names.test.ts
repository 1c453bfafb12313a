/** The names that 0.14.0 removed are errors, also where no compiler checks them. */
import * as library from "drizzle-queue";
import { createQueue, defineJob, migratePayload, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import { createWorker, runUntilSignal, type Step } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "./cli/in-process.js";
import { browse } from "./dashboard/fixture.js";
import { type Fixture, openFixture } from "./support/fixture.js";

const payload = z.string();
const queue = createQueue({ jobs: { work: defineJob({ payload }) } });
const admin = createAdmin({ queue });
const handlers = { work: () => undefined };
const cron = "@daily";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const app = () => ({ queue, db: fixture.db, handlers });
const work = { name: "work", payload: "" } as const;
const scheduled = (options: object) =>
  ({ daily: { job: "work", payload: "", cron, ...options } }) as const;

/** Rethrows what a step throws, which would otherwise only fail the job. */
async function inHandler(use: (step: Step<typeof queue.jobs, never, unknown, string>) => unknown) {
  const steps = createTestSteps(queue);
  let thrown: unknown;
  const handler = async ({ step }: { step: unknown }): Promise<void> => {
    try {
      await use(step as never);
    } catch (error) {
      thrown = error;
    }
  };
  await runHandler({ queue, ...work, steps, handlers: { work: handler } });
  if (thrown instanceof Error) throw thrown;
}

type Use = (options: Record<string, never>) => unknown;
const minute = { minutes: 1 };

/** Every place that took a removed option, by the option and a value that 0.13.0 accepted. */
const PLACES: readonly [option: string, value: unknown, places: Record<string, Use>][] = [
  [
    "delayMs",
    5,
    {
      enqueue: (o) => fixture.db.transaction((tx) => queue.enqueue(tx, "work", "", o)),
      enqueueNow: (o) => queue.enqueueNow(fixture.db, "work", "", o),
      enqueueMany: (o) =>
        fixture.db.transaction((tx) => queue.enqueueMany(tx, [{ ...work, options: o }])),
      enqueueInBatch: (o) =>
        queue.enqueueInBatch(
          Object.assign(Object.create(fixture.db), { batch() {} }),
          "work",
          "",
          o,
        ),
      "step.job": (o) => inHandler((step) => step.job("work", "", o)),
      "step.jobs": (o) => inHandler((step) => step.jobs("work", [""], o)),
      runHandler: (o) => runHandler({ queue, handlers, ...work, options: o }),
      reschedule: (o) => admin.reschedule(fixture.db, 1, { delay: minute, ...o }),
      SnoozeJob: (o) => new SnoozeJob({ delay: minute, ...o }),
      debounce: (o) =>
        defineJob({ payload, debounce: { key: String, cancelsRunning: true, ...o } }),
      backoff: (o) => defineJob({ payload, backoff: o }),
    },
  ],
  ["holds", "queue", { SnoozeJob: (o) => new SnoozeJob({ delay: minute, ...o }) }],
  [
    "leaseMs",
    5_000,
    {
      defineJob: (o) => defineJob({ payload, ...o }),
      "a definition that is spread into defineJob": () => {
        const { leaseMs, ...others } = queue.jobs.work;
        return defineJob({ leaseMs, ...others } as never);
      },
    },
  ],
  [
    "timeoutMs",
    5_000,
    {
      defineJob: (o) => defineJob({ payload, ...o }),
      waitForJob: (o) => queue.waitForJob(fixture.db, { id: 1, name: "work" }, o),
      drainJobs: (o) => drainJobs({ ...app(), ...o }),
    },
  ],
  [
    "pollIntervalMs",
    50,
    {
      createWorker: (o) => createWorker({ ...app(), ...o }),
    },
  ],
  [
    "gracePeriodMs",
    0,
    {
      "worker.stop": (o) => createWorker(app()).stop(o),
      runUntilSignal: (o) => runUntilSignal(createWorker(app()), o),
    },
  ],
  [
    "maxDurationMs",
    9_000,
    { createDrain: (o) => createDrain({ ...app(), maxDuration: minute, ...o }) },
  ],
  [
    "maxLateMs",
    5_000,
    {
      createWorker: (o) => createWorker({ ...app(), schedules: scheduled(o) }),
      createScheduler: (o) => createScheduler({ queue, db: fixture.db, schedules: scheduled(o) }),
      createDrain: (o) =>
        createDrain({ ...app(), maxDuration: minute, schedules: scheduled(o) }).now(),
      "queue.schedule": (o) =>
        fixture.db.transaction((tx) => queue.schedule(tx, "work", "", { key: "k", cron, ...o })),
    },
  ],
  [
    "anew",
    true,
    {
      requeue: (o) => admin.requeue(fixture.db, 1, o),
      requeueMany: (o) => admin.requeueMany(fixture.db, [1], o),
    },
  ],
  ["reach", 5, { listFailures: (o) => admin.listFailures(fixture.db, o) }],
  [
    "lift",
    String,
    {
      migratePayload: (o) => migratePayload({ from: payload, to: payload, migrate: String, ...o }),
    },
  ],
];

test.for(
  PLACES.flatMap(([option, value, places]) =>
    Object.entries(places).map(([place, use]) => ({ option, value, place, use })),
  ),
)("$option is an unknown option of $place", async ({ option, value, use }) => {
  await expect((async () => use({ [option]: value as never }))()).rejects.toMatchObject({
    code: "INVALID_OPTION",
    message: expect.stringContaining(`unknown option "${option}"`),
  });
  expect(
    await fixture.rows("select from queue_jobs union all select from queue_user_schedules"),
  ).toEqual([]);
});

test("the removed functions and methods do not exist", () => {
  const functions = ["exponential", "fixed", "keepLatest", "atMost", "changedShape"];
  const methods = ["listHolds", "endHold", "listHeldUpKeys", "listFullKeys"];
  expect(functions.filter((name) => name in library)).toEqual([]);
  expect(methods.filter((name) => name in admin)).toEqual([]);
});

async function cancelAndThrottle(): Promise<string> {
  const { id } = await queue.enqueueNow(fixture.db, "work", "");
  await admin.cancel(fixture.db, id);
  await admin.setThrottle(fixture.db, { queue: "default" }, { duration: minute });
  return String(id);
}

async function expectUnchanged(): Promise<void> {
  expect(await fixture.rows("select status from queue_jobs")).toEqual([{ status: "cancelled" }]);
  expect(await admin.listThrottles(fixture.db)).toHaveLength(1);
}

test.for([
  ["end-hold default", "end-hold"],
  ["requeue ID --anew", "--anew"],
] as const)("the command %s fails, and changes nothing", async ([line, name]) => {
  const id = await cancelAndThrottle();
  const result = await runInProcess(line.replace("ID", id).split(" "), fixture.url);
  expect(result).toMatchObject({ code: 2, errors: expect.stringContaining(name) });
  await expectUnchanged();
});

test.for(["end-hold", "requeue-anew"])(
  "the form action %s is refused, and changes nothing",
  async (action) => {
    const job = await cancelAndThrottle();
    const response = await browse(fixture, { queue }).post("/", { action, job, name: "default" });
    expect(response.status).toBe(400);
    await expectUnchanged();
  },
);

test("a limit that the library has returned can be passed back, with its perMs", async () => {
  const starts = { count: 2, per: minute };
  const limited = createQueue({ jobs: queue.jobs, limits: { default: { running: 1, starts } } });
  const limits = createAdmin({ queue: limited });
  const target = { queue: "default" };
  await limits.setLimit(fixture.db, target, { starts: limited.limits["default"]?.starts });
  const [override] = await limits.listOverrides(fixture.db);
  await limits.setLimit(fixture.db, target, { ...override?.limit, running: 3 });
  expect(await limits.listOverrides(fixture.db)).toMatchObject([
    { limit: { running: 3, starts: { count: 2, perMs: 60_000 } } },
  ]);
  for (const [given, message] of [
    [{ ...starts, perMs: 5 }, "Pass only per."],
    [{ count: 2, perMs: 0 }, "perMs must be a number from 1"],
    [{ count: 2, perMs: 1.5 }, "perMs must be an integer"],
  ] as const)
    await expect(limits.setLimit(fixture.db, target, { starts: given as never })).rejects.toThrow(
      message,
    );
});
