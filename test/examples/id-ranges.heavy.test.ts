import { pushSchema } from "drizzle-kit/api";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import * as queueSchema from "drizzle-queue/schema";
import { createWorker } from "drizzle-queue/worker";
import { afterEach, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { readPage } from "../docs/pages.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

const SIZE = 10 ** 12;
const none = z.void();
const queue = createQueue({
  jobs: {
    mail: defineJob({ payload: none, queue: "mails", tags: () => ({ customer: "ada" }) }),
    order: defineJob({ payload: none, result: z.int() }),
    parcel: defineJob({ payload: none, result: z.int() }),
  },
  limits: { mails: { waiting: { jobs: 4 } } },
});
const admin = createAdmin({ queue });

let fixture: Fixture;
beforeEach(async () => {
  fixture = await openFixture();
  await fixture.pool.query(readPage("examples/shards/id-range.sql").text);
});
afterEach(() => fixture.close());

const setRange = (shard: number | null) => fixture.rows("select set_job_id_range($1)", [shard]);
const enqueue = async (): Promise<number> =>
  (await queue.enqueueNow(fixture.db, "mail", undefined)).id;
const runDocumented = (page: string, marker: string) =>
  fixture.pool.query(
    new RegExp(`-- ${marker}[^\`]*`).exec(readPage(page).text)?.[0] ?? "missing block",
  );

test("setting the range again, restarting identities or skipping ids stays in the range", async () => {
  await runDocumented("docs/reference/sharding.md", "shard 3");
  expect(await enqueue()).toBe(3 * SIZE + 1);
  await setRange(3);
  expect(await enqueue()).toBe(3 * SIZE + 2);
  await runDocumented("docs/reference/restores.md", "skip ids");
  expect(await enqueue()).toBe(3 * SIZE + 10_000_004);
  await fixture.rows("truncate queue_jobs restart identity cascade");
  expect(await enqueue()).toBe(3 * SIZE);
});

test("a wrong shard number is rejected, unless a copy is renumbered as documented", async () => {
  for (const shard of [null, -1, 0, 9007])
    await expect(setRange(shard)).rejects.toThrow("must be from 1 to 9006");
  await setRange(3);
  for (const shard of [2, 5]) await expect(setRange(shard)).rejects.toThrow("ids of shard 3");
  expect(await enqueue()).toBe(3 * SIZE + 1);
  await runDocumented("docs/reference/sharding.md", "renumber a copy");
  expect(await enqueue()).toBe(5 * SIZE + 1);
});

test("an enqueue fails at the end of the range", async () => {
  await setRange(1);
  await fixture.rows("select setval('queue_jobs_id_seq', $1)", [2 * SIZE - 2]);
  expect(await enqueue()).toBe(2 * SIZE - 1);
  await expect(enqueue()).rejects.toThrow("reached maximum value");
});

test("concurrent calls wait for an open enqueue, and issue no id twice", async () => {
  const calls = await fixture.db.transaction(async (tx) => {
    await queue.enqueue(tx, "mail", undefined);
    const started = [setRange(1).then(enqueue), setRange(1).then(enqueue)];
    const waiting = "select from pg_stat_activity where datname = $1 and wait_event = 'relation'";
    await waitUntil(
      "both calls wait",
      async () => (await fixture.rows(waiting, [fixture.name])).length === 2,
    );
    return started;
  });
  expect(new Set(await Promise.all(calls))).toEqual(new Set([SIZE + 1, SIZE + 2]));
});

test("drizzle-kit push keeps the next id, and another call restores the bounds", async () => {
  const bounds = () =>
    fixture.rows("select max_value from pg_sequences where sequencename = 'queue_jobs_id_seq'");
  await setRange(2);
  const before = await bounds();
  await enqueue();
  const pushed = await pushSchema(queueSchema, fixture.db as never);
  await pushed.apply();
  expect(await enqueue()).toBe(2 * SIZE + 2);
  await setRange(2);
  expect(await bounds()).toEqual(before);
  expect(await enqueue()).toBe(2 * SIZE + 3);
});

test("backlog limits, pages, tags and the dashboard work across a jump to the highest range", async () => {
  const ids = [await enqueue(), await enqueue()];
  await setRange(9006);
  ids.push(await enqueue(), await enqueue());
  expect(ids).toEqual([1, 2, 9006 * SIZE + 1, 9006 * SIZE + 2]);
  await expect(enqueue()).rejects.toMatchObject({ code: "BACKLOG_FULL" });

  const filter = { status: "queued", limit: 3 } as const;
  const first = await admin.listJobs(fixture.db, filter);
  const second = await admin.listJobs(fixture.db, { ...filter, after: first.next ?? undefined });
  expect([...first.jobs, ...second.jobs].map(({ id }) => id)).toEqual(ids);
  const tagged = await admin.findJobs(fixture.db, { tags: { customer: "ada" } });
  expect(new Set(tagged.map(({ id }) => id))).toEqual(new Set(ids));

  const dashboard = createDashboard({
    queue,
    db: fixture.db,
    basePath: "/",
    authorize: () => true,
  });
  for (const path of ["jobs?status=queued", `jobs/${ids[3]}`]) {
    const response = await dashboard(new Request(`http://localhost/${path}`));
    expect(response.status).toBe(200);
    expect(await response.text()).toContain(String(ids[3]));
  }
});

test("a running function keeps its step key across the jump, and waits for a child in the range", async () => {
  const keys: string[] = [];
  await using worker = createWorker({
    queue,
    db: fixture.db,
    only: ["order", "parcel"],
    instrumentation: fixture.spy.listener,
    handlers: {
      async order({ step }) {
        const charge = async (key: string): Promise<void> => {
          if (keys.push(key) > 1) return;
          await setRange(9006);
          throw new Error("The response was lost.");
        };
        await step("charge", charge, { maxAttempts: 2, backoff: { milliseconds: 1 } });
        return step.job("parcel", undefined);
      },
      parcel: ({ job }) => job.id,
    },
  });
  await worker.start();
  const job = await queue.enqueueNow(fixture.db, "order", undefined);
  expect(await queue.waitForJob(fixture.db, job)).toMatchObject({ result: 9006 * SIZE + 1 });
  expect(keys).toEqual([keys[0], keys[0]]);
});
