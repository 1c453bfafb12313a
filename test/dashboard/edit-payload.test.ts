import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { createOneAndManyMethods } from "../../src/admin/change/change-jobs.js";
import { updateJobs } from "../../src/admin/change/update-job.js";
import { requeueCorrected } from "../../src/admin/requeue/requeue.js";
import { openFixture } from "../support/fixture.js";
import { browse, hiddenFields } from "./fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.object({ id: z.int(), to: z.string() });
const queue = createQueue({
  jobs: {
    invoice: defineJob({ payload, idempotencyKey: ({ id }) => id }),
    flow: defineJob({ payload, whenFailed: "alert" }),
    sync: defineJob({
      payload,
      debounce: { key: ({ id }) => id, delay: { minutes: 5 }, maxDelay: { hours: 1 } },
    }),
    alert: defineJob({ payload: z.unknown() }),
  },
});
const admin = createAdmin({ queue });
const options = {
  queue,
  allow: ["edit-payload", "delete", "reschedule"],
  showPayloads: true,
} as const;
const browser = browse(fixture, options);
const FIXED = '{"id": 7, "to": "ada"}';

async function fail(name: "invoice" | "flow"): Promise<{ id: number; path: string }> {
  const { id } = await queue.enqueueNow(db, name, { id: 7, to: "</textarea>" });
  await drainJobs({
    queue,
    db,
    handlers: {
      invoice: () => Promise.reject(new FailJob("No such customer.")),
      async flow({ step }) {
        await step("first", () => 1);
        throw new FailJob("No such customer.");
      },
      alert() {},
      sync() {},
    },
  });
  return { id, path: `/edit-payload?job=${id}&name=${name}` };
}

test("prefills the stored payload, keeps the text after an error, and shows the edit", async () => {
  const { id, path } = await fail("invoice");
  expect((await browser.get(`/jobs/${id}`)).body).toContain(path.replace("&", "&amp;"));
  const form = await browser.get(path);
  expect(form.body).toContain("&lt;/textarea&gt;");
  expect(form.body).not.toContain('name="steps"');
  const rejected = await browser.post(path, { payload: '{"id": 8, "to": "typed"}' });
  expect(rejected.text).toMatch(/would change its idempotency key .*typed/);
  const { text } = await browser.post(path, { payload: FIXED });
  expect(text).toMatch(/^Requeued with the corrected payload\..*Payload edited/);
  const again = await browser.post(path, { payload: '{"id": 7, "to": "typed"}' });
  expect(again.text).toMatch(/not saved \(already queued or running\).*typed/);
  expect((await admin.getJob(db, id))?.payload).toEqual(JSON.parse(FIXED));
});

test("asks what happens to steps, and warns of a follow-up", async () => {
  const { id, path } = await fail("flow");
  expect((await browser.get(path)).body).toMatch(/name="steps" value="keep" required>/);
  expect((await browser.post(path, { payload: FIXED })).text).toContain("Choose what happens");
  const fields = { payload: FIXED, steps: "discard" };
  const warning = await browser.post(path, fields);
  expect(warning.body).toMatch(/A follow-up .*value="discard" required checked/s);
  await browser.post(path, { ...fields, confirmed: "on" });
  expect(await fixture.job(id)).toMatchObject({ status: "queued" });
  expect((await admin.listSteps(db, id)).steps).toEqual([]);
});

test("is offered only with allow, showPayloads and full access", async () => {
  const { id, path } = await fail("invoice");
  for (const denied of [{ allow: [] }, { authorize: () => "read-only" as const }]) {
    const client = browse(fixture, { ...options, ...denied });
    expect((await client.get(`/jobs/${id}`)).body).not.toContain("Edit payload");
    expect((await client.get(path)).status).toBe(403);
    expect((await client.post(path, { payload: FIXED })).status).toBe(403);
  }
  expect(() => browse(fixture, { ...options, showPayloads: false })).toThrow("showPayloads");
});

test("the delete confirmation offers to free the key", async () => {
  const { id } = await fail("invoice");
  const fields = { action: "delete", job: String(id) };
  expect((await browser.post(`/jobs/${id}`, fields)).body).toContain('name="freeKey">');
  await browser.post(`/jobs/${id}`, { ...fields, confirmed: "yes", freeKey: "on" });
  expect((await queue.enqueueNow(db, "invoice", { id: 7, to: "ada" })).created).toBe(true);
});

test.for(["corrected", "debounced", "corrected and cancelled"])(
  "a form that was opened before its job was %s shows the change instead of undoing it",
  async (change) => {
    const name = change === "debounced" ? "sync" : "invoice";
    const isCancelled = change.endsWith("cancelled");
    const { id } = await queue.enqueueNow(db, name, { id: 7, to: "old" });
    if (isCancelled) await admin.cancel(db, id);
    const path = `/edit-payload?job=${id}&name=${name}${isCancelled ? "" : "&waiting=1"}`;
    const opened = hiddenFields(await browser.get(path), "textarea");
    const newer = { id: 7, to: "newer" };
    if (name === "sync") await queue.enqueueNow(db, name, newer);
    else await browser.post(path, { ...opened, payload: JSON.stringify(newer) });
    if (isCancelled) await admin.cancel(db, id);
    const mistyped = await browser.post(path, { ...opened, payload: "{" });
    const refused = await browser.post(path, {
      ...hiddenFields(mistyped, "textarea"),
      payload: FIXED,
    });
    expect(refused.text).toMatch(/has changed since .*newer.*ada/);
    expect((await admin.getJob(db, id))?.payload).toEqual(newer);
    await browser.post(path, { ...hiddenFields(refused, "textarea"), payload: FIXED });
    expect((await admin.getJob(db, id))?.payload).toEqual(JSON.parse(FIXED));
  },
);

test.for(["updateJob", "requeue"] as const)(
  "%s keeps a payload that arrives after the form's own check",
  async (method) => {
    const { id } = await queue.enqueueNow(db, "invoice", { id: 7, to: "newer" });
    if (method === "requeue") await admin.cancel(db, id);
    const typed = { id: 7, to: "typed" };
    const change =
      method === "requeue"
        ? requeueCorrected(queue, typed, { replaces: FIXED })
        : updateJobs(queue, { payload: typed }, true, FIXED);
    await expect(
      createOneAndManyMethods<string>(queue, method, change).one(db, id),
    ).rejects.toThrow("another payload");
  },
);

test("the reschedule form shows a due time that has changed instead of undoing it", async () => {
  const { id } = await queue.enqueueNow(db, "alert", {});
  const path = `/jobs/${id}`;
  const opened = { ...hiddenFields(await browser.get(path), "runAt"), action: "reschedule" };
  await browser.post(path, { ...opened, runAt: "2998-01-01 00:00" });
  const second = { ...opened, runAt: "2999-01-01 00:00" };
  const refused = await browser.post(path, second);
  expect(refused.text).toContain("has changed to 2998-01-01");
  expect((await admin.getJob(db, id))?.availableAt).toEqual(new Date("2998-01-01Z"));
  await browser.post(path, { ...second, ...hiddenFields(refused, "runAt") });
  expect((await admin.getJob(db, id))?.availableAt).toEqual(new Date("2999-01-01Z"));
});
