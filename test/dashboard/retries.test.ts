import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { browse } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const insertJobs = (count: number, columns: Readonly<Record<string, string>>) =>
  fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, ${Object.keys(columns).join(", ")})
     select 'default', 'report', '{}', ${Object.values(columns).join(", ")} from generate_series(1, $1::int) as n returning id::int`,
    [count],
  );
const LATER = { available_at: "now() + interval '3 days'" };
const RETRY = {
  attempts: "2",
  waits_for: "'retry'",
  last_error: "'Error: no paper in tray ' || n",
};

test("the overview groups retrying jobs by error, and does not count them as scheduled", async () => {
  await insertJobs(3, { ...LATER, ...RETRY });
  await insertJobs(1, LATER);
  await insertJobs(1, { ...LATER, ...RETRY, waits_for: "'snooze'" });
  const { text } = await browse(fixture).get();
  expect(text).toContain("Scheduled 2 Retrying 3 Blocked");
  expect(text).toMatch(
    /Error: no paper in tray 3 report #\d+ in default , after attempt 2 of 10 in 3 days 3$/,
  );
});

test("the overview shows the error of a step that has its own retries", async () => {
  const queue = createQueue({ jobs: { report: defineJob({ payload: z.null() }) } });
  const options = { maxAttempts: 3, backoff: { hours: 1 } };
  const worker = createWorker({
    queue,
    db: fixture.db,
    handlers: {
      report: ({ step }) => step("print", () => Promise.reject(new Error("no ink")), options),
    },
  });
  await queue.enqueueNow(fixture.db, "report", null);
  await worker.start();
  await expect
    .poll(async () => (await browse(fixture).get()).text)
    .toContain("Jobs Error: no ink (in step &quot;print&quot;)");
  await worker.stop();
});

test("a backlog hides neither retries nor scheduled jobs, and no count reads 0+", async () => {
  await insertJobs(10_500, { available_at: "now() - interval '1 hour'" });
  expect((await browse(fixture).get()).text).not.toContain(" 0+");
  await insertJobs(2, { ...LATER, ...RETRY });
  await insertJobs(1, RETRY);
  await insertJobs(4, LATER);
  expect((await browse(fixture).get()).text).toContain(
    "Running 0 Scheduled 4 Retrying 3 Blocked 0",
  );
});

test("many scheduled jobs leave the counts of due and running jobs exact", async () => {
  await insertJobs(10_500, LATER);
  expect((await browse(fixture).get()).text).toContain("Due 0 Running 0 Scheduled 10,000+");
});

test.each([undefined, "print"])(
  "a job's page shows a repeated error once, and folds library frames (step: %s)",
  async (step) => {
    const stack = `Error: no <ink>
    at query (/app/node_modules/pg/lib/client.js:1:1)
    at print (/app/src/print.ts:7:1)
    at process.processTicksAndRejections (node:internal/process/task_queues:95:5)`;
    const errors = [1, 2, 3].map((attempt) => {
      const at = `2026-01-01T00:00:0${attempt}Z`;
      return { attempt, at, code: null, name: "Error", message: "no <ink>", stack, step };
    });
    const [job] = await insertJobs(1, { ...LATER, error_history: `'${JSON.stringify(errors)}'` });
    const { text, body } = await browse(fixture).get(`/jobs/${job?.id}`);
    expect(text.split("no &lt;ink&gt;")).toHaveLength(2);
    expect(text).toContain("Also in attempts 1, 2.");
    expect(body).toContain(
      '>at print (/app/src/print.ts:7:1)</pre><details class="frames"><summary>2 library frames',
    );
  },
);
