import { type ActionDetails, type AdminActionEvent, createQueue, FailJob } from "drizzle-queue";
import {
  createAdmin,
  type JobPhase,
  type JobUpdate,
  type RunNowOptions,
  type StateFilters,
  type TimeRange,
  type UpdateResult,
} from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, expect, test } from "vitest";
import { openFixture } from "../../../support/fixture.js";
import { like } from "../0.3.0/app.js";
import { endAt, handlers, queue, startAt, timeout } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const admin = createAdmin({ queue });
const INVOICE = { id: "INV-7", vat: 7 };
const UPDATED = { id: "INV-7", vat: 19 };

const addDelayed = async () => (await queue.enqueueNow(db, "mail", 7, { runAt: startAt })).id;
const listQueued = (filters: StateFilters) =>
  admin.listJobIds(db, { status: "queued", ...filters });

async function addErrored(error: Error): Promise<number> {
  const { id } = await queue.enqueueNow(db, "mail", 7);
  const mail = () => Promise.reject(error);
  await drainJobs({ queue, db, timeout, handlers: { ...handlers, mail } });
  return id;
}

test("updateJob changes a job until it starts", async () => {
  const { id } = await queue.enqueueNow(db, "invoice", INVOICE);
  const changes: JobUpdate<typeof INVOICE> = { payload: UPDATED, priority: 1 };
  const results: UpdateResult[] = [
    await admin.updateJob(db, { name: "invoice", idempotencyKey: "INV-7" }, changes),
  ];
  const invoice = async () => results.push(await admin.updateJob(db, id, { priority: 2 }));
  await drainJobs({ queue, db, timeout, handlers: { ...handlers, invoice } });
  for (const each of [id, id + 1]) results.push(await admin.updateJob(db, each, { priority: 2 }));
  expect(results).toEqual(["updated", "started", "ended", "missing"]);
  expect(await admin.getJob(db, id)).toMatchObject(changes);
});

test("filters select jobs by phase, retry and due time", async () => {
  const retrying = await addErrored(new Error("Unavailable."));
  const delayed = await addDelayed();
  const { id: due } = await queue.enqueueNow(db, "mail", 7);
  const phase: JobPhase = "leased";
  expect(await admin.listJobIds(db, { status: "running", phase })).toEqual([]);
  expect(await listQueued({ phase: "due" })).toEqual([due]);
  expect(await listQueued({ retrying: true })).toEqual([retrying]);
  expect(await listQueued({ phase: "scheduled", retrying: false })).toEqual([delayed]);
  expect(await listQueued({ since: startAt, until: endAt })).toEqual([delayed]);
});

test("failures are listed for a time range", async () => {
  await addErrored(new FailJob("Bounced."));
  const list = async (range: TimeRange) => JSON.stringify(await admin.listFailures(db, range));
  expect(await list({ until: startAt })).toContain("Bounced.");
  expect(await list({ since: startAt })).not.toContain("Bounced.");
});

test("runNowMany can skip the jobs that are due later", async () => {
  const retrying = await addErrored(new Error("Unavailable."));
  const options: RunNowOptions = { skipScheduled: true };
  await admin.runNowMany(db, [retrying, await addDelayed()], options);
  expect(await listQueued({ phase: "due" })).toEqual([retrying]);
});

test.for([true, false])("a delayed job is requeued with keepTime: %s", async (keepTime) => {
  const id = await addDelayed();
  await admin.cancel(db, id);
  await admin.requeueMany(db, [id], { keepTime });
  expect(await listQueued({ phase: keepTime ? "scheduled" : "due" })).toEqual([id]);
});

const AUDITED: readonly ActionDetails["action"][] = [
  "cancel",
  "requeue",
  "correct",
  "update",
  "skip",
  "runNow",
  "reschedule",
  "delete",
  "eraseTenant",
  "pauseQueue",
  "resumeQueue",
  "setLimit",
  "resetLimit",
  "clearThrottle",
  "pauseSchedule",
  "resumeSchedule",
  "runSchedule",
  "removeSchedule",
  "enqueue",
  "send",
];

function toAuditLine(event: AdminActionEvent): string {
  const { actor, action, target, key, tenant, jobIds, freeKey, fromStart, fromStep } = event;
  const outcome = event.outcome === "errored" ? event.errorCode : event.outcome;
  const flags = [freeKey && "freeKey", fromStart && "fromStart", event.inTransaction && "in tx"];
  const parts = [actor, action, target, key, tenant, ...jobIds, fromStep, ...flags, outcome];
  return parts.filter(Boolean).join(" ");
}

test("an audit log says who did what", async () => {
  const audited = createAdmin({ queue, actor: "ada", instrumentation: fixture.spy.listener });
  const { id } = await queue.enqueueNow(db, "invoice", INVOICE);
  await db.transaction((tx) => audited.cancel(tx, id));
  await audited.deleteJob(db, id, { freeKey: true });
  await audited.resumeQueue(db, "default");
  const events = fixture.spy.all("admin.action").filter(({ action }) => AUDITED.includes(action));
  expect(events.map(toAuditLine)).toEqual([
    `ada cancel ${id} in tx changed`,
    `ada delete ${id} freeKey changed`,
    "ada resumeQueue default unchanged",
  ]);
  expect(events[2]).toMatchObject(like<AdminActionEvent>({ outcome: "unchanged", jobIds: [] }));
});

const origin = "https://app.example";
const openDashboard = () =>
  createDashboard({
    queue: createQueue({ jobs: queue.jobs, instrumentation: fixture.spy.listener }),
    db,
    basePath: "/queue",
    authorize: () => true,
    actor: (request) => request.headers.get("x-user"),
    showPayloads: true,
    allow: ["edit-payload"],
  });

test("the dashboard updates a waiting job, and names the actor", async () => {
  const { id } = await queue.enqueueNow(db, "invoice", INVOICE);
  const request = new Request(`${origin}/queue/edit-payload?job=${id}&name=invoice&waiting=1`, {
    method: "POST",
    headers: { origin, "x-user": "grace" },
    body: new URLSearchParams({ payload: JSON.stringify(UPDATED) }),
  });
  expect((await openDashboard()(request)).status).toBe(303);
  expect(await admin.getJob(db, id)).toMatchObject({ payload: UPDATED });
  expect(fixture.spy.all("admin.action")).toMatchObject([
    like<AdminActionEvent>({ actor: "grace", action: "update", outcome: "changed" }),
  ]);
});

test.for([
  "phase=scheduled&retrying=false",
  `since=${startAt.toISOString()}&until=${endAt.toISOString()}`,
])("the dashboard filters by %s", async (query) => {
  const delayed = await addDelayed();
  const { id: due } = await queue.enqueueNow(db, "mail", 7);
  const response = await openDashboard()(
    new Request(`${origin}/queue/jobs?status=queued&${query}`),
  );
  const page = await response.text();
  expect([delayed, due].filter((id) => page.includes(`jobs/${id}"`))).toEqual([delayed]);
});
