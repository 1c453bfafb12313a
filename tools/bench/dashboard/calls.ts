/**
 * The calls of the admin API and the test helpers that are measured. This file is copied beside
 * each version of the package, so it imports only packages and the shop's app.
 */
import { sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { checkJobs, createAdmin } from "drizzle-queue/admin";
import { createTestSteps, drainJobs, runBatch, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { queue, schedules } from "../../shop/app.js";
import type { JobOfScene } from "./scene.js";

export type Call = (db: NodePgDatabase, idOf: (job: JobOfScene) => number) => Promise<unknown>;

const admin = createAdmin({ queue });
const ofTenant = (tenant: string) => ({ tags: { tenant } });
const RECEIPT = "receipt of order 8812";
const PARENT = "run with 24 children";

export const READING_CALLS: Readonly<Record<string, Call>> = {
  "getJob()": (db, idOf) => admin.getJob(db, idOf(RECEIPT)),
  "explainJob()": (db, idOf) => admin.explainJob(db, idOf("mail behind a rate limit")),
  "findJob()": (db) =>
    admin.findJob(db, { name: "sendReceipt", idempotencyKey: "receipt-8812", tenant: "acme" }),
  "findJobs()": (db) => admin.findJobs(db, ofTenant("shop-7")),
  "listJobs()": (db) => admin.listJobs(db, { status: "queued" }),
  "listJobs(), retrying": (db) => admin.listJobs(db, { status: "queued", retrying: true }),
  "listJobIds()": (db) => admin.listJobIds(db, { status: "failed" }),
  "countTaggedJobs()": (db) => admin.countTaggedJobs(db, ofTenant("acme")),
  "countJobs()": (db) => admin.countJobs(db),
  "listFailures()": (db) => admin.listFailures(db),
  "activity()": (db) => admin.activity(db, { period: "week" }),
  "listBacklogs()": (db) => admin.listBacklogs(db),
  "listProblems()": (db) => admin.listProblems(db),
  "listJournal()": (db) => admin.listJournal(db),
  "listOverrides()": (db) => admin.listOverrides(db),
  "listThrottles()": (db) => admin.listThrottles(db),
  "listSaturatedKeys()": (db) => admin.listSaturatedKeys(db),
  "listBlockedKeys()": (db) => admin.listBlockedKeys(db),
  "listPausedQueues()": (db) => admin.listPausedQueues(db),
  "listPausedJobs()": (db) => admin.listPausedJobs(db),
  "listWorkers()": (db) => admin.listWorkers(db),
  "listSchedules()": (db) => admin.listSchedules(db),
  "listUserSchedules()": (db) => admin.listUserSchedules(db),
  "readOutput()": (db, idOf) => admin.readOutput(db, idOf("long export")),
  "listSteps()": (db, idOf) => admin.listSteps(db, idOf(PARENT)),
  "getStepDetails()": (db, idOf) =>
    admin.getStepDetails(db, idOf(PARENT), { names: ["list accounts", "billAccount"] }),
  "listOpenChildren()": (db, idOf) => admin.listOpenChildren(db, [idOf(PARENT)]),
  "checkJobs()": (db) => checkJobs({ queue, db }),
};

const NEW_JOBS = ofTenant("bench");
const DIGEST = { name: "sendDigest", key: "user-7", tenant: "acme" } as const;
const MAILS = { queue: "mails" };

/** A test's own jobs, in a queue that the shop does not use. */
const tested = createQueue({
  jobs: {
    save: defineJob({ queue: "bench", payload: z.int() }),
    saveAll: defineJob({ queue: "bench", payload: z.int() }),
    nap: defineJob({ queue: "bench", payload: z.int() }),
  },
});

const toTestApp = (db: NodePgDatabase) => ({
  queue: tested,
  db,
  handlers: defineHandlers(tested, db, {
    save: ({ commit }) => commit(async (tx) => void (await tx.execute(sql`select`))),
    saveAll: {
      batch: { max: 100 },
      run: ({ commit }) => commit(async (tx) => void (await tx.execute(sql`select`))),
    },
    nap: async ({ payload: sleeps, step }) => {
      for (let day = 0; day < sleeps; day += 1) await step.sleep(`day ${day}`, { days: 1 });
    },
  }),
});

async function drain(db: NodePgDatabase, name: "save" | "nap", payload: number): Promise<void> {
  await tested.enqueueNow(db, name, payload);
  const options = { runsScheduled: name === "nap", timeout: { minutes: 1 } };
  const { done } = await drainJobs({ ...toTestApp(db), ...options });
  if (done.length !== 1) throw new Error(`drainJobs finished ${done.length} jobs.`);
}

export const CHANGING_CALLS: Readonly<Record<string, Call>> = {
  "cancel()": (db, idOf) => admin.cancel(db, idOf("new queued job")),
  "runNow()": (db, idOf) => admin.runNow(db, idOf("new queued job")),
  "reschedule()": (db, idOf) =>
    admin.reschedule(db, idOf("new queued job"), { delay: { hours: 2 } }),
  "updateJob()": (db, idOf) => admin.updateJob(db, idOf("new queued job"), { priority: 1 }),
  "requeue()": (db, idOf) => admin.requeue(db, idOf("new failed job")),
  "skip()": (db, idOf) => admin.skip(db, idOf("new failed job")),
  "deleteJob()": (db, idOf) => admin.deleteJob(db, idOf("new failed job")),
  "cancelMany()": (db) => admin.cancelMany(db, NEW_JOBS),
  "runNowMany()": (db) => admin.runNowMany(db, NEW_JOBS),
  "requeueMany()": (db) => admin.requeueMany(db, NEW_JOBS),
  "skipMany()": (db) => admin.skipMany(db, NEW_JOBS),
  "eraseTenant()": (db) => admin.eraseTenant(db, "bench"),
  "pauseQueue()": (db) => admin.pauseQueue(db, "mails"),
  "resumeQueue()": (db) => admin.resumeQueue(db, "mails"),
  "pauseJobs()": (db) => admin.pauseJobs(db, "sendReceipt"),
  "resumeJobs()": (db) => admin.resumeJobs(db, "sendReceipt"),
  "setLimit()": (db) => admin.setLimit(db, { queue: "payments" }, { running: 2 }),
  "setThrottle()": (db) => admin.setThrottle(db, MAILS, { duration: { minutes: 5 } }),
  "clearThrottle()": (db) => admin.clearThrottle(db, MAILS),
  "pauseSchedule()": (db) => admin.pauseSchedule(db, "billing"),
  "resumeSchedule()": (db) => admin.resumeSchedule(db, "billing"),
  "runSchedule()": (db) => admin.runSchedule(db, "purge-carts", { schedules }),
  "removeSchedule()": (db) => admin.removeSchedule(db, "billing"),
  "pauseUserSchedule()": (db) => admin.pauseUserSchedule(db, DIGEST),
  "resumeUserSchedule()": (db) => admin.resumeUserSchedule(db, DIGEST),
  "runUserSchedule()": (db) => admin.runUserSchedule(db, DIGEST),
  "removeUserSchedule()": (db) => admin.removeUserSchedule(db, DIGEST),
  "drainJobs(), one job": (db) => drain(db, "save", 0),
  "drainJobs(), 1 sleep": (db) => drain(db, "nap", 1),
  "drainJobs(), 11 sleeps": (db) => drain(db, "nap", 11),
  "runHandler()": (db) => runHandler({ ...toTestApp(db), name: "save", payload: 0 }),
  "runBatch()": (db) => runBatch({ ...toTestApp(db), name: "saveAll", payloads: [1, 2, 3] }),
  async "createTestSteps(), 11 sleeps"(db) {
    const steps = createTestSteps(tested);
    const run = () => runHandler({ ...toTestApp(db), name: "nap", payload: 11, steps });
    while ((await run()).kind === "wait") steps.pass({ days: 1 });
  },
};
