import { setTimeout as sleep } from "node:timers/promises";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { insertRun } from "../support/long-run.js";
import { waitUntil } from "../support/wait-until.js";
import { browse } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const queue = createQueue({
  jobs: {
    report: defineJob({ payload: z.object({}), maxAttempts: 2, backoff: { milliseconds: 5 } }),
  },
});
const admin = createAdmin({ queue });

/** Inserts a "report" job with the given extra columns, and returns its id. */
async function insert(columns: string, values: string): Promise<number> {
  const [row] = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, ${columns}) values ('default', 'report', '{}', ${values}) returning id::int`,
  );
  return Number(row?.id);
}

/**
 * Parses the timeline of a job page: each row's label, and the status class and width of its bars.
 */
async function getTimelineRows(id: number, query = "") {
  const { body } = await browse(fixture).get(`/jobs/${id}${query}`);
  return [...body.matchAll(/<summary class="line">(.*?)<span class="took">(.*?)<\/summary>/g)].map(
    ([, label = "", rest = ""]) => {
      const bars = [...rest.matchAll(/<rect class="is-(\w+)" x="[^"]*" width="([\d.]+)%"/g)];
      return {
        label: label.replaceAll(/<[^>]*>/g, "").trim(),
        tones: bars.map(([, tone]) => tone),
        widths: bars.map((bar) => Number(bar[2])),
      };
    },
  );
}

const getTimelineLabels = async (id: number, query = "") =>
  (await getTimelineRows(id, query)).map(({ label }) => label);

async function startWorker(report: HandlerFor<typeof queue, "report", Fixture["db"]>) {
  const { db, spy } = fixture;
  const worker = createWorker({
    queue,
    db,
    pollInterval: { milliseconds: 50 },
    instrumentation: spy.listener,
    handlers: { report },
  });
  await worker.start();
  return worker;
}

const waitUntilFinished = (id: number) =>
  waitUntil("the job has finished", async () => (await fixture.job(id))?.outcome !== null);

const insertWithExpiredLease = (maxAttempts: number): Promise<number> =>
  insert(
    "status, attempts, max_attempts, started_at, lease_until, locked_by",
    `'running', 1, ${maxAttempts}, now(), now(), 'gone:1:a'`,
  );

test("the timeline of a job without steps has one row per attempt, including those whose lease expired", async () => {
  const [retried, exhausted] = [await insertWithExpiredLease(2), await insertWithExpiredLease(1)];
  await using worker = await startWorker(() => Promise.reject(new Error("no ink")));
  await Promise.all([waitUntilFinished(retried), waitUntilFinished(exhausted)]);
  expect(await getTimelineLabels(retried)).toEqual(["Attempt 1 lost", "Attempt 2 failed"]);
  expect(await getTimelineLabels(exhausted)).toEqual(["Attempt 1 lost"]);
  const { text } = await browse(fixture).get(`/jobs/${retried}`);
  expect(text).toContain("Attempt 1 on gone:1:a");
  expect(text).toContain(`Error: no ink Attempt 2 on ${worker.id}`);
});

test("draws a minimal bar for an attempt whose end time is not stored", async () => {
  const id = await insert(
    "status, outcome, attempts, created_at, started_at, finished_at",
    "'cancelled', 'cancelled', 1, now() - interval '2 hours', now() - interval '1 hour', now()",
  );
  expect(await getTimelineRows(id)).toEqual([
    { label: "Latest attempt started", tones: ["over"], widths: [0.1] },
  ]);
});

test("the timeline of a job with retried steps draws one bar per step attempt", async () => {
  const calls: string[] = [];
  const call = (name: string, failures: number) => async () => {
    await sleep(30);
    calls.push(name);
    if (calls.filter((each) => each === name).length <= failures) throw new Error(`no <${name}>`);
  };
  const { id } = await queue.enqueueNow(fixture.db, "report", {});
  await using _worker = await startWorker(async ({ step, log }) => {
    await step("load", () => log.info("<b>loaded", { secret: "marker", err: new Error("<why>") }));
    await step("card", call("card", 2), { maxAttempts: 3 });
    await step("mail", call("mail", 2));
  });
  await waitUntilFinished(id);
  const rows = await getTimelineRows(id);
  expect(rows).toMatchObject([
    { label: "load done", tones: ["done"] },
    { label: "card done, try 3", tones: ["failed", "failed", "done"] },
    { label: "mail failed", tones: ["failed", "failed"] },
  ]);
  expect(Math.min(...rows.slice(1).flatMap(({ widths }) => widths))).toBeGreaterThan(0.1);
  const browser = browse(fixture);
  const { body, text } = await browser.get(`/jobs/${id}`);
  expect(body.match(/<details class="is-[^>]* open>/g)).toEqual([
    '<details class="is-failed of-step" open>',
  ]);
  expect(text).toMatch(
    /load done .*? Log \S+ info &lt;b&gt;loaded Error: &lt;why&gt; at .*? Started .* Error: no &lt;card&gt; attempt 2/,
  );
  expect(text).not.toContain("marker");
  expect(body.match(/name="steps" value="from=\w+"/g)).toHaveLength(3);

  const fields = { action: "requeue-from", job: String(id), step: "card" };
  expect((await browser.post(`/jobs/${id}`, fields)).text).toMatch(/^Requeued\./);
  await waitUntilFinished(id);
  expect(calls.slice(5)).toEqual(["card", "mail"]);
  expect((await browser.get(`/jobs/${id}`)).body.split("<main")[1]).not.toMatch(
    /<button(?! name="action" value="pause-jobs")/,
  );
});

test("the timeline shows a long-running step alongside the progress that the handler reported", async () => {
  let finish = (): void => undefined;
  const finished = new Promise<void>((resolve) => (finish = resolve));
  const [slow, quick] = [
    await queue.enqueueNow(fixture.db, "report", {}),
    await queue.enqueueNow(fixture.db, "report", {}),
  ];
  await using _worker = await startWorker(async ({ job, step, progress }) => {
    if (job.id === quick.id) {
      await step("quick", () => undefined);
      return finished;
    }
    await step("first", () => progress({ note: "Begun" }));
    await step.sleep("nap", { seconds: 0.1 });
    await step("think", () => finished);
  });
  try {
    await waitUntil(
      "the running step is recorded",
      async () => (await getTimelineLabels(slow.id)).length === 3,
    );
    expect(await getTimelineLabels(slow.id)).toEqual(["first done", "nap slept", "think running"]);
    const job = await admin.getJob(fixture.db, slow.id);
    expect(job?.progress).toEqual({ note: "Begun" });
    expect(Date.now() - Number(job?.runningSteps?.[0]?.startedAt)).toBeGreaterThanOrEqual(999);
    expect(await fixture.rows("select progress from queue_jobs where id = $1", [quick.id])).toEqual(
      [{ progress: null }],
    );
  } finally {
    finish();
  }
  await waitUntilFinished(slow.id);
  expect((await getTimelineLabels(slow.id)).at(-1)).toBe("think done");
});

test("getJob lists running steps only if they belong to the job's current attempt", async () => {
  const note = `'{"steps": {"run": 4, "named": [{"name": "think", "forMs": 1000}]}, "stepsAtMs": 5000}'`;
  const columns = "status, started_at, lease_until, progress, lease_version";
  const current = await admin.getJob(
    fixture.db,
    await insert(columns, `'running', now(), now(), ${note}, 4`),
  );
  expect(current).toMatchObject({
    progress: null,
    runningSteps: [{ name: "think", startedAt: new Date(4_000) }],
  });
  const later = await admin.getJob(
    fixture.db,
    await insert(columns, `'running', now(), now(), ${note}, 5`),
  );
  expect(later).not.toHaveProperty("runningSteps");
  // A job that resumed after a wait also reports the progress of earlier runs, so check that case
  // too.
  const afterWait = await insert(
    `${columns}, available_at`,
    `'running', now(), now(), ${note}, 4, '2200-01-01Z'`,
  );
  expect((await admin.getJob(fixture.db, afterWait))?.progress).toBeNull();
});

test("20 ms steps stay visible and proportional next to a one-day sleep", async () => {
  const id = await insert(
    "status, outcome, created_at, finished_at",
    "'done', 'done', '2026-01-01 08:00Z', '2026-01-02 08:00:00.06Z'",
  );
  await fixture.rows(
    `insert into queue_steps (job_id, kind, name, position, started_at, ended_at) values
       ($1, 'step', 'before', 1, '2026-01-01 08:00Z', '2026-01-01 08:00:00.02Z'),
       ($1, 'sleep', 'trial', 2, '2026-01-01 08:00:00.02Z', '2026-01-02 08:00:00.02Z'),
       ($1, 'step', 'after', 3, '2026-01-02 08:00:00.02Z', '2026-01-02 08:00:00.06Z')`,
    [id],
  );
  expect((await getTimelineRows(id)).flatMap(({ widths }) => widths)).toEqual([
    28.99, 13.04, 57.97,
  ]);
  expect((await browse(fixture).get(`/jobs/${id}`)).text).toContain("trial slept 24 h");
});

test.each([
  { steps: 999, waits: 1, children: 10_000, counts: "4,000 of 10,000 done, 1,000 failed" },
  { steps: 0, waits: 1_000, children: 10, counts: "4 of 10 done, 1 failed" },
])(
  "page size and query count stay bounded with $steps steps and $waits waits for $children child jobs",
  async ({ counts, ...size }) => {
    const id = await insertRun(fixture.pool, size);
    let statements = 0;
    const db = {
      execute(query: never) {
        statements += 1;
        return fixture.db.execute(query);
      },
      selectDistinctOn: () => undefined,
    };
    const { body, text } = await browse(fixture, { db, showPayloads: true }).get(`/jobs/${id}`);
    expect(statements).toBeLessThanOrEqual(10);
    expect(body.length).toBeLessThan(200_000);
    expect(text).toMatch(
      new RegExp(`step 1000 ${counts} \\S+ \\S+ mail #\\d+ failed \\S+ ms Error: no stamp`),
    );
    expect(text).toContain("980 more steps all done");
    expect(text).not.toMatch(/forever|Run now/);
    const expandedLabels = await getTimelineLabels(id, "?from=9");
    expect(expandedLabels).toHaveLength(120);
    expect(expandedLabels[107]).toMatch(/^step 108 /);
  },
);

test("the job page shows only the action buttons that would have an effect", async () => {
  const getButtons = async (columns: string, values: string) => {
    const { body } = await browse(fixture).get(`/jobs/${await insert(columns, values)}`);
    return [...body.matchAll(/<button name="action" value="([\w-]+)"/g)].map(
      ([, action]) => action,
    );
  };
  expect(await getButtons("available_at", "now() + interval '1 day'")).toEqual([
    "run-now",
    "cancel",
    "pause-jobs",
  ]);
  expect(await getButtons("available_at", "now()")).toEqual(["cancel", "pause-jobs"]);
  expect(
    await getButtons(
      "status, lease_until, locked_by, cancel_requested_at",
      "'running', now() + interval '1 minute', 'a', now()",
    ),
  ).toEqual(["pause-jobs"]);
});

test("every button that reruns steps asks first", async () => {
  const id = await insertRun(fixture.pool, { steps: 2, waits: 1, children: 1 });
  await admin.cancel(fixture.db, id);
  const { body } = await browse(fixture).get(`/jobs/${id}`);
  const forms = body.match(/<form.*?<\/form>/gs)?.filter((form) => form.includes("requeue-from"));
  expect(forms).toEqual(Array.from({ length: 4 }, () => expect.stringContaining('name="ask"')));
});

test("shows a step's attempt number as a lower bound if the error history is truncated", async () => {
  const id = await insertRun(fixture.pool, { steps: 1, waits: 1, children: 1 });
  const errors = Array.from({ length: 10 }, (_, nth) => ({
    attempt: nth + 6,
    at: new Date().toISOString(),
    step: "step 1",
  }));
  await fixture.rows("update queue_jobs set error_history = $2 where id = $1", [
    id,
    JSON.stringify(errors),
  ]);
  expect(await getTimelineLabels(id)).toContain("step 1 done, try 11 or later");
});

test("concatenates adjacent string chunks of the output, and puts other chunks on their own lines", async () => {
  const outputQueue = createQueue({
    jobs: { report: defineJob({ payload: z.object({}), output: z.unknown() }) },
  });
  const { id } = await outputQueue.enqueueNow(fixture.db, "report", {});
  await using worker = createWorker({
    queue: outputQueue,
    db: fixture.db,
    handlers: {
      report({ output }) {
        for (const chunk of ["Hel", "lo", { tool: 1 }, { tool: 2 }, "By", "e"]) output.write(chunk);
      },
    },
  });
  await worker.start();
  await waitUntilFinished(id);
  const { body } = await browse(fixture, { showPayloads: true }).get(`/jobs/${id}`);
  expect(body.replaceAll("&quot;", '"')).toContain('>Hello\n{"tool":1}\n{"tool":2}\nBye<');
});

test("fields that are logged without a message are shown only with showPayloads", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "report", {});
  await using _worker = await startWorker(({ log }) => {
    const fields = { password: "s3cret", id: 1 };
    const query = { ...fields, query: "select", params: [1] };
    for (const logged of [fields, [fields], query, { ...fields, long: "x".repeat(5_000) }])
      log.info(logged as never);
    log.info("Signed in", fields);
  });
  await waitUntilFinished(id);
  const { body } = await browse(fixture).get(`/jobs/${id}`);
  expect(body).toContain("Signed in");
  expect(body).not.toContain("s3cret");
  expect((await browse(fixture, { showPayloads: true }).get(`/jobs/${id}`)).body).toContain(
    "s3cret",
  );
});

test("a job cancelled while running shows how long it ran, and in which step it stopped", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "report", {});
  await using _worker = await startWorker(async ({ step, signal }) => {
    await step("load", () => undefined);
    await step("think", () => sleep(60_000, undefined, { signal }));
  });
  await waitUntil(
    "the running step is recorded",
    async () => (await getTimelineLabels(id)).length === 2,
  );
  await admin.cancel(fixture.db, id);
  await waitUntilFinished(id);
  expect(await getTimelineLabels(id)).toEqual(["load done", "think stopped"]);
  expect((await browse(fixture).get(`/jobs/${id}`)).body).not.toContain('<rect class="cut"');

  await fixture.rows("update queue_jobs set progress = null");
  expect(await getTimelineLabels(id)).toEqual(["load done", "Attempt 1 stopped"]);
  await fixture.rows("delete from queue_steps");
  expect(await getTimelineRows(id)).toMatchObject([
    { label: "Attempt 1 stopped", tones: ["over"] },
  ]);
});

test("the timeline draws the time that a handler runs outside of steps to scale", async () => {
  const id = await insert(
    "status, outcome, created_at, started_at, finished_at",
    "'done', 'done', '2026-01-01 08:00Z', '2026-01-01 08:00Z', '2026-01-01 08:00:20Z'",
  );
  await fixture.rows(
    `insert into queue_steps (job_id, kind, name, position, started_at, ended_at)
     values ($1, 'step', 'load', 1, '2026-01-01 08:00Z', '2026-01-01 08:00:01Z')`,
    [id],
  );
  expect(await getTimelineRows(id)).toEqual([{ label: "load done", tones: ["done"], widths: [5] }]);
});

test("the timeline shows run time for a cancelled child job only if it was running when cancelled", async () => {
  const id = await insertRun(fixture.pool, { steps: 0, waits: 1, children: 2 });
  await fixture.rows(
    `update queue_jobs set status = 'cancelled', outcome = 'cancelled', started_at = created_at, finished_at = now(),
       cancel_requested_at = now() - id % 2 * interval '1 second' where name = 'mail'`,
  );
  const { body } = await browse(fixture).get(`/jobs/${id}`);
  expect(body.match(/<rect class="is-over"/g)).toHaveLength(1);
});

test("shows a logged error escaped, with its stack and cause, even if log fields are hidden", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "report", {});
  await using _worker = await startWorker(({ log }) => {
    const error = new Error("<no> ink", { cause: new Error("dry") });
    log.error("failed", { secret: "hunter2", error });
  });
  await waitUntilFinished(id);
  const { body } = await browse(fixture).get(`/jobs/${id}`);
  expect(body).toMatch(/failed<br><small>Error: &lt;no&gt; ink\n +at [^<]*Error: dry/);
  expect(body).not.toContain("hunter2");
});
