import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: defineJobs({
    report: defineJob({
      payload: z.object({ reportId: z.string(), lines: z.array(z.object({ price: z.number() })) }),
      maxAttempts: 5,
    }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test("releases a job whose stored payload is invalid, and records the invalid paths but no values", async () => {
  const ran: string[] = [];
  await using worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: {
      report: ({ payload }) => {
        ran.push(payload.reportId);
      },
    },
  });
  const good = { reportId: "good", lines: [{ price: 1 }] };
  // Payloads that another app version or a manual insert might have written.
  const stored = [
    good,
    null,
    "text",
    { reportId: 7, lines: [] },
    { reportId: "SECRET-VALUE", lines: [{ price: 1 }, { price: "SECRET-VALUE" }] },
    {},
    good,
  ];
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, max_attempts)
     select 'default', 'report', value, 5 from jsonb_array_elements($1::jsonb)`,
    [JSON.stringify(stored)],
  );
  await worker.start();

  for (const _ of stored.slice(2)) await fixture.spy.next("job.unreadable");
  for (const _ of stored.slice(2)) await fixture.spy.next("job.released");
  await fixture.spy.next("job.done");
  await fixture.spy.next("job.done");

  expect(ran).toEqual(["good", "good"]);
  const rows = await fixture.rows<{ status: string; attempts: number; error: string | null }>(
    `select status, attempts, coalesce(error_history -> 0 ->> 'code', '') || ' ' || coalesce(last_error, '') as error
     from queue_jobs order by id`,
  );
  expect(rows.map(({ status }) => status)).toEqual([
    "done",
    "queued",
    "queued",
    "queued",
    "queued",
    "queued",
    "done",
  ]);
  expect(rows.map(({ attempts }) => attempts)).toEqual([1, 0, 0, 0, 0, 0, 1]);
  expect(rows[4]?.error).toContain("STORED_PAYLOAD_INVALID");
  expect(rows[4]?.error).toContain("lines.1.price");
  expect(JSON.stringify([rows, fixture.spy.all()])).not.toContain("SECRET-VALUE");
});

test("defaults of a newer schema are filled in when an older payload is read", async () => {
  const newer = createQueue({
    jobs: defineJobs({
      report: defineJob({
        payload: z.object({ reportId: z.string(), format: z.enum(["pdf", "csv"]).default("pdf") }),
      }),
    }),
  });
  const formats: string[] = [];
  await using worker = createWorker({
    queue: newer,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    handlers: {
      report: ({ payload }) => {
        formats.push(payload.format);
      },
    },
  });
  await queue.enqueueNow(fixture.db, "report", { reportId: "r1", lines: [] });
  await worker.start();
  await fixture.spy.next("job.done");
  expect(formats).toEqual(["pdf"]);
});
