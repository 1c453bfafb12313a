import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { browse } from "./fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const queue = createQueue({
  jobs: {
    invoice: defineJob({ payload: z.string(), idempotencyKey: (key) => key }),
    sync: defineJob({
      payload: z.string(),
      debounce: { key: (key) => key, delay: { minutes: 1 }, maxDelay: { minutes: 5 } },
    }),
  },
});
const admin = createAdmin({ queue });
const options = {
  queue,
  showPayloads: true,
  allow: ["delete", "enqueue", "edit-payload"],
} as const;
const browser = browse(fixture, options);

async function enqueueFinished(name: "invoice" | "sync", outcome = "failed"): Promise<number> {
  const { id } = await queue.enqueueNow(db, name, "INV-7");
  await fixture.rows(
    `update queue_jobs set status = $2, outcome = $2, finished_at = now(), last_error = '<no address>' where id = $1`,
    [id, outcome],
  );
  return id;
}

test("a deleted job's page shows its record, and frees its key", async () => {
  const id = await enqueueFinished("invoice");
  const enqueue = async (): Promise<string> =>
    (await browser.post("/enqueue?name=invoice", { payload: '"INV-7"' })).text;
  expect(await enqueue()).toContain("Open that job to requeue it");
  const fields = { job: String(id), confirmed: "yes" };
  const deleted = await browser.post(`/jobs/${id}`, { ...fields, action: "delete" });
  expect(deleted.text).toContain("Deleted. Its key is still in use. Free key failed");
  expect(await enqueue()).toContain("open that job and free its key");
  const free = { ...fields, action: "free-key" };
  for (const denied of [
    browse(fixture),
    browse(fixture, { ...options, authorize: () => "read-only" }),
  ]) {
    expect((await denied.get("/search?q=INV-7")).text).toContain("still in use. failed");
    expect((await denied.post("/search?q=INV-7", free)).status).toBe(403);
  }
  expect((await browser.post("/search?q=INV-7", free)).text).toContain("key was freed");
  expect(await enqueue()).toContain("Enqueued.");
});

test("Free key never deletes a stored job", async () => {
  const id = await enqueueFinished("invoice");
  const fields = { action: "free-key", job: String(id), confirmed: "yes" };
  expect((await browser.post("/search?q=INV-7", fields)).status).toBe(409);
  expect(await admin.getJob(db, id)).toBeDefined();
});

test("an outdated debounced job offers no requeue, even after its successor is deleted", async () => {
  const id = await enqueueFinished("sync");
  const page = async (): Promise<string> => (await browser.get(`/jobs/${id}`)).text;
  expect(await page()).toContain("Edit payload and requeue");
  const later = await enqueueFinished("sync", "done");
  expect(await page()).toContain("has newer data");
  await admin.deleteJob(db, later);
  expect(await page()).toContain("has newer data");
  expect(await page()).not.toMatch(/Requeue|Edit payload/);
});

test("pages give the context for correcting a payload", async () => {
  const id = await enqueueFinished("invoice");
  const form = await browser.get(`/edit-payload?job=${id}&name=invoice`);
  expect(form.text).toMatch(/Key INV-7 Last error: .*no address/);
  expect(form.body).not.toContain("<no address>");
  await admin.requeue(db, id);
  await fixture.rows("update queue_jobs set waits_for = 'retry', available_at = now() + '1 hour'");
  expect((await browser.get(`/jobs/${id}`)).text).toContain("cancel the job first");
});

test("a done job's error is marked as earlier", async () => {
  await enqueueFinished("invoice", "done");
  expect((await browser.get("/search?q=INV-7")).text).toContain("Earlier error:");
});
