import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../support/events.js";
import { createReleasedTables, type ReleasedTables, upgradeTables } from "./released-tables.js";
import { currentRelease, importRelease, PREVIOUS_VERSION, type Release } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const previous = await importRelease(PREVIOUS_VERSION);

let database: ReleasedTables;
let log: string[];
let isDeclined: boolean;
beforeEach(async () => {
  database = await createReleasedTables(PREVIOUS_VERSION);
  await upgradeTables(database);
  log = [];
  isDeclined = true;
});
afterEach(() => database.drop());

const SCENARIOS = ["falls back", "refunds", "tries", "races"] as const;
const queueFor = ({ queue: { createQueue, defineJob } }: Release) =>
  createQueue({
    jobs: {
      pay: defineJob({
        payload: z.enum(SCENARIOS),
        result: z.string(),
        maxAttempts: 2,
        backoff: { days: 1 },
      }),
    },
    messages: { paid: z.string() },
  });
const adminFor = (release: Release) => release.admin.createAdmin({ queue: queueFor(release) });
const add = async (scenario: (typeof SCENARIOS)[number]) =>
  (await queueFor(previous).enqueueNow(database.db, "pay", scenario)).id;

const card = (): string => {
  log.push("card");
  if (isDeclined) throw new Error("Declined.");
  return "card";
};

async function runUntil(
  release: Release,
  type: "job.waits" | "job.failed" | "job.done" | "attempt.errored",
) {
  const spy = createEventSpy();
  const worker = release.worker.createWorker({
    queue: queueFor(release),
    db: database.db,
    pollInterval: { milliseconds: 20 },
    instrumentation: spy.listener,
    handlers: {
      async pay({ payload, step }) {
        if (payload === "tries")
          return step("card", card, { maxAttempts: 2, backoff: { days: 1 } });
        if (payload === "refunds")
          return step("card", card).catch(async (error) => {
            await step("refund", () => void log.push("refund"));
            await step.sleep("until it is booked", { days: 1 });
            throw error;
          });
        const paid = await (payload === "races"
          ? step.race([step.waitFor("paid", "a"), step("invoice", () => "invoice")])
          : step("card", card).catch(() =>
              step("invoice", () => (log.push("invoice"), "invoice")),
            ));
        for (const day of [1, 2, 3]) await step.sleep(`day ${day}`, { days: 1 });
        return paid;
      },
    },
  });
  await worker.start();
  try {
    await spy.next(type, undefined, 30_000);
  } finally {
    await worker.stop();
  }
}

async function runOnReleases(id: number, releases: readonly Release[]): Promise<unknown> {
  for (const [at, release] of releases.entries()) {
    await runUntil(release, at < releases.length - 1 ? "job.waits" : "job.done");
    // Each release's admin API must be able to read the other's rows.
    for (const tools of [previous, currentRelease])
      await adminFor(tools).explainJob(database.db, id);
    await adminFor(release).runNow(database.db, id);
  }
  return (await adminFor(currentRelease).getJob(database.db, id))?.result;
}

/** Has the source run the job's first attempt, and makes the retry due. */
async function retryOnSource(id: number): Promise<number> {
  await runUntil(currentRelease, "attempt.errored");
  await adminFor(previous).runNow(database.db, id);
  return id;
}

test(`neither release runs a failed step again after ${PREVIOUS_VERSION} stored its error`, async () => {
  const releases = [previous, currentRelease, previous, currentRelease];
  const paid = await runOnReleases(await add("falls back"), releases);
  expect([paid, log]).toEqual(["invoice", ["card", "invoice"]]);
});

test.for([
  { next: PREVIOUS_VERSION, releases: [previous, currentRelease, previous, currentRelease] },
  { next: "the source", releases: [currentRelease, previous, currentRelease, previous] },
])("$next resumes a step that the source retries before its fallback", async ({ releases }) => {
  const paid = await runOnReleases(await retryOnSource(await add("falls back")), releases);
  expect([paid, log]).toEqual(["invoice", ["card", "card", "invoice"]]);
});

test(`a job that rethrows an error of ${PREVIOUS_VERSION} fails with a remedy that works`, async () => {
  const [id, admin] = [await add("refunds"), adminFor(currentRelease)];
  await runUntil(previous, "job.waits");
  await admin.runNow(database.db, id);
  isDeclined = false;
  await runUntil(currentRelease, "job.failed");
  expect((await admin.getJob(database.db, id))?.lastError).toContain('--from "card"');
  expect(log).toEqual(["card", "refund"]);
  expect(await admin.requeue(database.db, id, { from: "card" })).toBe("requeued");
  await runUntil(currentRelease, "job.done");
  expect(log).toEqual(["card", "refund", "card"]);
});

test("step.race keeps its winner when old and new workers take turns running the job", async () => {
  expect(
    await runOnReleases(await add("races"), [currentRelease, previous, currentRelease, previous]),
  ).toBe("invoice");
});

test(`a ${PREVIOUS_VERSION} worker resumes a step that is in retry backoff`, async () => {
  const id = await add("tries");
  await runUntil(currentRelease, "job.waits");
  isDeclined = false;
  await adminFor(currentRelease).runNow(database.db, id);
  await runUntil(previous, "job.done");
  expect(log).toEqual(["card", "card"]);
});

test(`requeueing a job with version ${PREVIOUS_VERSION} resets the retry count of its failed step`, async () => {
  const id = await add("tries");
  await runUntil(currentRelease, "job.waits");
  await adminFor(currentRelease).runNow(database.db, id);
  await runUntil(currentRelease, "job.failed");
  await adminFor(previous).requeue(database.db, id);
  await runUntil(currentRelease, "job.waits");
  isDeclined = false;
  await adminFor(currentRelease).runNow(database.db, id);
  await runUntil(currentRelease, "job.done");
  expect(log).toEqual(["card", "card", "card", "card"]);
});
