/** Every way to create a job, or to correct its payload, accepts and rejects the same payloads. */
import { createQueue, defineJob } from "drizzle-queue";
import { checkJobs, createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { createTestSteps, drainJobs, runBatch, runHandler } from "drizzle-queue/testing";
import { afterAll, afterEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { browse } from "../dashboard/fixture.js";
import { openFixture } from "../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** The payload names the function that misbehaves. */
function derive<T>(text: string, option: string, valid: T): T {
  if (text === `${option} throws`) throw new TypeError(`Broken <${option}>`);
  return text === `${option} is invalid` ? ("x".repeat(600) as T) : valid;
}

const payload = z.string().refine((text) => derive(text, "schema", true) === true, "Not allowed");
const queue = createQueue({
  maxPayloadBytes: 500,
  limits: { default: { perKey: { running: 1 } } },
  messages: { placed: z.string() },
  jobs: {
    job: defineJob({
      payload,
      on: "placed",
      idempotencyKey: (text) => derive(text, "idempotencyKey", null),
      orderingKey: (text) => derive(text, "orderingKey", "one"),
      sequenceNumber: (text) => derive(text, "sequenceNumber", 1),
      limitKey: (text) => derive(text, "limitKey", "one"),
      tags: (text) => ({ kind: derive(text, "tags", "one") }),
    }),
    parent: defineJob({ payload: z.void(), maxAttempts: 1 }),
  },
});
const admin = createAdmin({ queue });
const allow = ["enqueue", "edit-payload"] as const;
const browser = browse(fixture, { queue, allow, showPayloads: true });
const noop = (): void => {};
const handlers = { job: noop, parent: noop };
const cron = "0 0 * * *";
const schedule = (text: string) =>
  db.transaction((tx) => queue.schedule(tx, "job", text, { key: "a", cron }));

async function enqueueCancelled(): Promise<number> {
  const { id } = await queue.enqueueNow(db, "job", "old");
  await admin.cancel(db, id);
  return id;
}

async function post(path: string, text: string): Promise<void> {
  const page = await browser.post(path, { payload: JSON.stringify(text) });
  expect(page.body).not.toContain("Broken <");
  const notice = /id="rejection"[^>]*>([^<]*)/.exec(page.body)?.[1];
  if (page.status !== 200) throw new Error(notice);
}

const CALLERS: Readonly<Record<string, (text: string) => Promise<unknown>>> = {
  enqueue: (text) => db.transaction((tx) => queue.enqueue(tx, "job", text)),
  enqueueNow: (text) => queue.enqueueNow(db, "job", text),
  enqueueMany: (text) =>
    db.transaction((tx) => queue.enqueueMany(tx, [{ name: "job", payload: text }])),
  enqueueInBatch: async (text) =>
    queue.enqueueInBatch(Object.assign(Object.create(db), { batch: noop }), "job", text),
  "a message's subscriber": (text) => db.transaction((tx) => queue.send(tx, "placed", "a", text)),
  async "a child job"(text) {
    await queue.enqueueNow(db, "parent", undefined);
    const { failed } = await drainJobs({
      queue,
      db,
      handlers: { ...handlers, parent: async ({ step }) => void (await step.job("job", text)) },
    });
    if (failed.length > 0) throw new Error(failed[0]?.error.message);
  },
  "a user schedule": schedule,
  "a schedule in code": async (text) =>
    createScheduler({ queue, db, schedules: { daily: { job: "job", cron, payload: text } } }),
  runHandler: (text) => runHandler({ queue, name: "job", payload: text, handlers }),
  runBatch: (text) =>
    runBatch({
      queue,
      name: "job",
      payloads: [text],
      handlers: { ...handlers, job: { batch: { max: 2 }, run: noop } },
    }),
  async "a child job in the test kit"(text) {
    const end = await runHandler({
      queue,
      name: "parent",
      payload: undefined,
      steps: createTestSteps(queue),
      handlers: { ...handlers, parent: async ({ step }) => void (await step.job("job", text)) },
    });
    if ("error" in end) throw new Error(Object(end.error).message);
  },
  "a corrected requeue": async (text) =>
    admin.requeue(db, await enqueueCancelled(), { payload: text }),
  "the enqueue form": (text) => post("/enqueue?name=job", text),
  "the edit form": async (text) =>
    post(`/edit-payload?name=job&job=${await enqueueCancelled()}`, text),
};

const OPTIONS = ["idempotencyKey", "orderingKey", "sequenceNumber", "limitKey", "tags"];

/** Payloads that the job's definition rejects, and what the error must mention. */
const REJECTED: readonly (readonly [text: string, message: RegExp])[] = [
  ["schema is invalid", /Not allowed/],
  ["schema throws", /the schema threw/],
  ...OPTIONS.flatMap((option) => [
    [`${option} is invalid`, new RegExp(`: ${option}.* must be`)] as const,
    [`${option} throws`, new RegExp(`Broken .*${option}`)] as const,
  ]),
];

/** Payloads that cannot be stored. */
const UNSTORABLE = [
  ["x".repeat(501), /maxPayloadBytes/],
  ["\0", /invalid/],
] as const;

describe.for(Object.entries(CALLERS))("%s", ([, call]) => {
  test("accepts a valid payload", async () => {
    await expect(call("valid").then(() => "accepted")).resolves.toBe("accepted");
  });

  test("rejects every invalid payload with the reason, and stores nothing", async () => {
    for (const [text, message] of [...REJECTED, ...UNSTORABLE])
      await expect(call(text), text).rejects.toThrow(message);
    const stored = `select payload from queue_jobs where name = 'job' and payload <> '"old"'
      union all select payload from queue_user_schedules`;
    expect(await fixture.rows(stored)).toEqual([]);
  });
});

test("check reports a stored schedule exactly if the definition rejects its payload", async () => {
  await schedule("valid");
  for (const [text] of [["valid"], ...REJECTED]) {
    await fixture.rows("update queue_user_schedules set payload = to_jsonb($1::text)", [text]);
    expect((await checkJobs({ queue, db })).ok, text).toBe(text === "valid");
  }
});

test("a form shows what a schema or another function threw, and where", async () => {
  for (const option of ["schema", "tags"])
    await expect(post("/enqueue?name=job", `${option} throws`)).rejects.toThrow(
      /TypeError: Broken .*, at derive .*checks\.test\.ts:\d+/,
    );
});
