import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { keyAtLimitSql } from "../../support/key-at-limit.js";
import { runInProcess } from "../in-process.js";

const payload = z.object({ password: z.string() });
const queue = createQueue({
  jobs: defineJobs({
    report: defineJob({ payload, maxAttempts: 1 }),
    mail: defineJob({ payload, queue: "mails" }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const run = (...args: string[]) => runInProcess(args, fixture.url);
const runJson = async (...args: string[]) => {
  const { output, errors } = await run(...args, "--json");
  expect(errors).toBe("");
  return JSON.parse(output);
};

/**
 * Inserts the jobs of a typical incident. The timestamps are chosen so that their rounded ages stay
 * stable during a test.
 */
const insertIncidentSql = `
  insert into queue_jobs (queue, name, payload, status, available_at, attempts, lease_until, outcome, finished_at, last_error, ordering_key, blockers)
  values ('default', 'report', '{}', 'queued', now() - interval '4 minutes 31 seconds', 0, null, null, null, null, null, 0),
    ('default', 'report', '{}', 'queued', now() + interval '59 minutes 29 seconds', 1, null, null, null, 'Error: out of paper', null, 0),
    ('default', 'report', '{}', 'failed', now(), 10, null, 'failed', now() - interval '3 hours 5 minutes', E'Error: \\x1b[31mfire\\nin the hall', null, 0),
    ('mails', 'mail', '{}', 'running', now() - interval '8 minutes 31 seconds', 1, now() + interval '1 hour', null, null, null, 'a', 0),
    ('mails', 'mail', '{}', 'queued', now() - interval '8 minutes 31 seconds', 0, null, null, null, null, 'a', 1),
    ('mails', 'mail', '{}', 'running', now() - interval '8 minutes 31 seconds', 1, now() - interval '8 minutes', null, null, null, null, 0)`;
const worker = `
  insert into queue_workers (id, queues, names, poll_interval_ms, seen_at)
  values ('host:1:abc', '{mails}', '{mail}', 1000, now()), ('host:2:def', '{mails}', '{mail}', 1000, now() - interval '4 minutes 31 seconds')`;

describe("the status command", () => {
  test("shows job counts, workers, paused queues and jobs that no worker serves", async () => {
    await fixture.rows(insertIncidentSql);
    await fixture.rows(worker);
    await fixture.rows("update queue_jobs set created_at = now() - interval '4 hours'");
    await fixture.rows(
      "insert into queue_controls values ('mails', now() - interval '2 hours 5 minutes')",
    );
    const { code, output } = await run("status");
    expect(code).toBe(0);
    const [, ...rest] = output
      .replaceAll(/\d{4}-\d\d-\d\d \d\d:\d\d:\d\d/g, "<time>")
      .replace(/\d+ s ago/, "0 s ago")
      .split("\n");
    expect(rest.join("\n")).toMatchInlineSnapshot(`
      "
      Note: No worker serves "report" in "default". 1 job is waiting, the oldest for 5 min.
        Run a worker or drain that has the handler. If the job was moved or renamed, add the old queue to
        its queues option, or the old name to the job's earlierNames. To list the jobs:
        drizzle-queue jobs --url … --status queued --phase due --queue default

      Note: Queue "mails" was paused 2 h ago. 1 job is waiting.
        Resume the queue to start its jobs. Run:
        drizzle-queue resume-queue --url … mails; to list the jobs:
        drizzle-queue jobs --url … --status running --phase lost --queue mails

      queue    name    due  oldest  scheduled  retrying  blocked  running  failed  note
      default  report    1  5 min           0         1        0        0       1  unserved
      mails    mail      0                  0         0        1        1       0  paused, 1 lost

      Retrying:

      name    jobs  next       latest  error
      report     1  in 59 min  2       Error: out of paper

      Backlog of "default" (2 jobs, 10 bytes, oldest enqueued 4 h ago)
      Backlog of "mails" (1 job, 5 bytes, oldest enqueued 4 h ago)

      Paused queues: mails, since <time> UTC (2 h ago)

      Workers report activity once a minute and at shutdown.

      worker      queues  serves  seen
      host:1:abc  mails   mail    0 s ago
      host:2:def  mails   mail    5 min ago: offline
      "
    `);
  });

  test("prints the full status with --json", async () => {
    await fixture.rows(insertIncidentSql);
    expect(await runJson("status")).toMatchObject({
      now: expect.stringMatching(/^\d{4}-.*Z$/),
      counts: [
        { queue: "default", name: "report", due: 1, scheduled: 1, failed: 1 },
        { queue: "mails", name: "mail", blocked: 1, running: 1, lost: 1 },
      ],
      unserved: [{ queue: "default", name: "report" }],
      pausedQueues: [],
      workers: [],
    });
  });

  test("lists the keys that are at their concurrency limit, with their running and waiting job counts", async () => {
    await fixture.rows(keyAtLimitSql("acme", 3));
    const { output } = await run("status");
    expect(output).toContain(
      'Limit keys at their concurrency limit: "acme" in queue sync: 2 of 2 running, 3 waiting',
    );
    const [job] = await fixture.rows<{ id: string }>("select max(id) as id from queue_jobs");
    const { output: jobOutput } = await run("job", String(job?.id));
    expect(jobOutput.replaceAll(/\s+/g, " ")).toMatch(
      /Limit key "acme" has reached its concurrency limit: 2 of 2 jobs running \(ids: \d+, \d+\)\. .* limit key acme/,
    );
  });

  test("counts each queue's failures, even if another queue has many newer ones", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
       select queue, 'job', '{}', 'failed', 'failed', now() - age * interval '1 day'
       from (values ('payments', 3, 5), ('news', 1, 30000)) as of (queue, age, count), generate_series(1, count)`,
    );
    await fixture.rows("analyze queue_jobs");
    const { output } = await run("status");
    expect(output).toMatch(/^news +job .* 30,000$/m);
    expect(output).toMatch(/^payments +job .* 5$/m);
    const payments = ["jobs", "--status", "failed", "--queue", "payments"];
    let page = await runJson(...payments);
    // On a busy machine the search may run out of time, and return an empty page with a cursor.
    while (page.jobs.length === 0) page = await runJson(...payments, "--after", page.next);
    expect(page).toMatchObject({ jobs: Array(5).fill({ queue: "payments" }), next: null });
  });

  test("shows the last hour's activity within 80 columns", async () => {
    await fixture.rows(
      `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
       select 1, date_bin('1 minute', now(), 'epoch') - minute * interval '1 minute', 'default', name, done, 3, 12,
         array_fill(0, array[20]) || array[done * 95, done * 5], array_fill(0, array[45]) || array[done]
       from (values ('report', 1200), ('send-invoices', 4)) as job(name, done), generate_series(3, 4) as minute`,
    );
    await fixture.rows(
      `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
       values (1, date_bin('1 minute', now(), 'epoch') - interval '3 minutes', 'mails', 'mail', 0, 1, 0, '{}', '{}')`,
    );
    const { output } = await run("status");
    const [, table = ""] = /In the last hour:\n\n((.+\n)+)/.exec(output) ?? [];
    expect(table).toMatchInlineSnapshot(`
      "queue    name            done  retried  failed  wait p50  p99    run p50  p99
      default  report         2,400       24       6  29 ms     35 ms  2.2 s    2.2 s
      default  send-invoices      8       24       6  29 ms     35 ms  2.2 s    2.2 s
      mails    mail               0        0       1
      "
    `);
    expect(Math.max(...table.split("\n").map((line) => line.length))).toBeLessThanOrEqual(80);
    const { activity } = await runJson("status");
    expect(activity[0]).toEqual({
      queue: "default",
      name: "report",
      done: 2_400,
      failed: 6,
      retried: 24,
      waitedMs: { median: 29, p99: 35 },
      tookMs: { median: 2_233, p99: 2_233 },
    });
  });

  test("shows the activity for --period, and rejects an unknown period", async () => {
    await fixture.rows(
      `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
       select minutes, date_bin(minutes * interval '1 minute', now(), 'epoch') - minutes * interval '3 minutes',
         'default', 'report', done, 0, 0, '{}', '{}'
       from (values (60, 24), (1440, 168)) as ran(minutes, done)`,
    );
    const { output } = await run("status", "--period", "week");
    expect(output).toMatch(/In the last week:\n\n.+\ndefault +report +168 /);
    expect(await run("status", "--period", "month")).toMatchObject({
      code: 2,
      errors: expect.stringContaining('--period must be hour, day or week, got "month".'),
    });
  });

  test("says when there are no jobs and no workers", async () => {
    const { code, output } = await run("status");
    expect(code).toBe(0);
    expect(output).toContain("No queued, running or failed jobs.\n\nNo workers are running.");
  });
});

describe("the jobs command", () => {
  test("shows the first jobs of each status, and neutralizes escape sequences in errors", async () => {
    await fixture.rows(insertIncidentSql);
    const { code, output } = await run("jobs");
    expect(code).toBe(0);
    expect(output.replaceAll(/^(\d+|id) +/gm, "")).toMatchInlineSnapshot(`
      "state    queue    name    attempts  time           last error
      queued   default  report  0 of 10   due for 5 min
      queued   default  report  1 of 10   due in 59 min  Error: out of paper
      blocked  mails    mail    0 of 10   due for 9 min
      running  mails    mail    1 of 10   for 9 min
      lost     mails    mail    1 of 10   for 9 min
      failed   default  report  10 of 10  3 h ago        Error: �[31mfire in the hall
      "
    `);
  });

  test("says which statuses may have more jobs than are shown", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
       select 'default', 'report', '{}', way, way, now()
       from (values ('done', 20), ('failed', 2)) as ended(way, jobs), generate_series(1, jobs)`,
    );
    const { output } = await run("jobs");
    expect(output.match(/^There .*/gm)).toEqual([
      "There may be more done jobs. List them with --status done",
    ]);
  });

  test("pages through the jobs of a status without gaps or duplicates", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, outcome, finished_at)
       select 'default', 'report', '{}', 'failed', 'failed', now() - n * interval '1 second' from generate_series(1, 5) as n`,
    );
    const listedIds: number[] = [];
    let cursorArgs: string[] = [];
    do {
      const page = await runJson("jobs", "--status", "failed", "--limit", "2", ...cursorArgs);
      listedIds.push(...page.jobs.map(({ id }: { id: number }) => id));
      cursorArgs = page.next === null ? [] : ["--after", page.next];
    } while (cursorArgs.length > 0 && listedIds.length < 6);
    const rows = await fixture.rows<{ id: number }>("select id::int from queue_jobs order by id");
    expect(listedIds).toEqual(rows.map(({ id }) => id));
  });

  test("pages through the running jobs of every queue, even if the table has many more queued jobs", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload) select 'a', 'report', '{}' from generate_series(1, 30000)`,
    );
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, status, lease_until)
       select queue, 'report', '{}', 'running', now() + interval '1 minute' from unnest('{b,b,c}'::text[]) as queue`,
    );
    const first = await runJson("jobs", "--status", "running", "--limit", "2");
    expect(first.jobs.map((job: { queue: string }) => job.queue)).toEqual(["b", "b"]);
    const second = await runJson("jobs", "--status", "running", "--after", first.next);
    expect(second).toMatchObject({ jobs: [{ queue: "c" }], next: null });
  });
});

describe("the job command", () => {
  test("shows the worker that claimed the job, and the payload only with --payload", async () => {
    const { opened, open } = createGate();
    await using runner = createWorker({
      queue,
      db: fixture.db,
      instrumentation: fixture.spy.listener,
      handlers: { report: () => opened, mail: () => {} },
    });
    await runner.start();
    const { id } = await queue.enqueueNow(fixture.db, "report", { password: "geheim" });
    const { workerId } = await fixture.spy.next("worker.started");
    await fixture.spy.next("job.started");
    const shown = await run("job", String(id));
    expect(shown.code).toBe(0);
    expect(shown.output).toContain(
      `Job ${id}, report: running\n  Worker ${workerId} has claimed it`,
    );
    expect(shown.output).not.toContain("geheim");
    expect(await runJson("job", String(id))).not.toHaveProperty("payload");
    const full = await run("job", String(id), "--payload");
    expect(full.output).toMatch(/payload +\{"password":"geheim"\}/);
    open();
    await fixture.spy.next("job.done");
  });

  test("hides a job's output and structured log fields unless --payload is given", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "report", { password: "" });
    const line = { at: "2026-01-02T03:04:05.000Z", level: "warn", step: "ask", attempt: 1 };
    await fixture.rows(
      `insert into queue_output (job_id, job_created_at, lease_version, number, chunks_from, chunk_count, is_cut, chunks, log)
       select id, created_at, 1, 0, 0, 3, false, $1, $2 from queue_jobs`,
      [
        JSON.stringify(["Dear ", "Ada\x1b", { tool: "mail" }]),
        JSON.stringify([
          { ...line, message: "slow\x1b", fields: { token: 7 }, error: "Error: why\n at x" },
        ]),
      ],
    );
    const log = "Log\n  2026-01-02T03:04:05.000Z  warn   [ask] slow\uFFFD";
    const error = "\n    Error: why\n     at x";
    expect((await run("job", `${id}`)).output).toContain(
      `${log}${error}\n\nOutput\n  3 chunks (use --payload to show)`,
    );
    expect(JSON.stringify(await runJson("job", `${id}`))).not.toMatch(/Ada|token/);
    expect((await run("job", `${id}`, "--payload")).output).toContain(
      `${log} {"token":7}${error}\n\nOutput\n  Dear Ada\uFFFD\n  {"tool":"mail"}`,
    );
  });

  test("shows the progress of a running job", async () => {
    await fixture.rows(insertIncidentSql);
    const [job] = await fixture.rows<{ id: number }>(
      `update queue_jobs set started_at = now(), progress = '{"run":0,"done":3,"of":12,"note":"Page\\u001b[31m 3"}'
       where ordering_key = 'a' and status = 'running' returning id::int`,
    );
    const { output } = await run("job", String(job?.id));
    expect(output).toMatch(/progress +3 of 12, Page.*3\n/);
    expect(output).not.toContain("\u001B");
  });

  test("shows the error of a failed attempt with its cause", async () => {
    const { id } = await queue.enqueueNow(
      fixture.db,
      "report",
      { password: "x" },
      { delay: { minutes: 10 } },
    );
    const cause = { code: "ECONNREFUSED", name: "Error", message: "connect refused" };
    const error = {
      attempt: 1,
      at: "2026-01-01T00:00:00Z",
      startedAt: "2025-12-31T23:59:57.5Z",
      worker: "host:1:a",
      name: "TypeError",
      message: "fetch failed",
      cause,
    };
    await fixture.rows("update queue_jobs set error_history = $1 where id = $2", [
      JSON.stringify([error]),
      id,
    ]);
    const { output } = await run("job", String(id));
    expect(output).toMatch(/attempt 1, 2026-01-01 .*, after 2\.5 s, on host:1:a\n/);
    expect(output).toMatch(
      /TypeError: fetch failed\n +caused by Error ECONNREFUSED: connect refused/,
    );
  });

  test("exits with 1 if the job does not exist", async () => {
    const { code, output } = await run("job", "4711");
    expect(code).toBe(1);
    expect(output).toContain("Job 4711 not found");
  });
});

test("no command prints bidi control characters from a job or queue name", async () => {
  const hostile = "\u202Eeci\u2066ovni\u200F\u0085";
  await fixture.rows("insert into queue_jobs (queue, name, payload) values ($1, $1, '{}')", [
    hostile,
  ]);
  await fixture.rows("insert into queue_controls values ($1, now())", [hostile]);
  for (const command of [
    ["status"],
    ["status", "--json"],
    ["jobs", "--json"],
    ["doctor"],
    ["doctor", "--json"],
    ["resume-queue", hostile],
    ["cancel", "--status", hostile],
    [hostile],
  ]) {
    const { output, errors } = await run(...command);
    expect(output + errors).toMatch(/eci.*ovni/);
    expect(output + errors).not.toMatch(/[^\P{C}\n]/u);
  }
  // JSON output escapes the characters, so the parsed value is unchanged.
  await fixture.rows("insert into queue_controls values ($1, now())", [hostile]);
  expect((await runJson("status")).pausedQueues).toMatchObject([{ queue: hostile }]);
});

test("no command prints terminal escape sequences or unquoted shell syntax from stored data", async () => {
  const hostile = "\u001b]0;gotcha\u0007\u009b31m; rm -rf ~ #'";
  await fixture.rows("insert into queue_controls values ($1, now())", [hostile]);
  await fixture.rows(
    "insert into queue_schedules (name, last_due_at, next_due_at) values ($1, now(), '-infinity')",
    [hostile],
  );
  await fixture.rows(
    "insert into queue_workers (id, queues, names, poll_interval_ms) values ($1, array[$1], array[$1], 1000)",
    [hostile],
  );
  await fixture.rows(
    `insert into queue_jobs (id, queue, name, payload, last_error, error_history, idempotency_key, ordering_key, locked_by)
     overriding system value
     select 1, $1, $1, to_jsonb($1::text), $1, jsonb_build_array($1::text), $1, $1, $1`,
    [hostile],
  );
  for (const command of [
    ["status"],
    ["doctor"],
    ["jobs"],
    ["job", "1", "--payload"],
    ["schedules"],
    ["resume-queue", hostile],
    ["pause-queue", hostile, "; ls"],
  ]) {
    const { output, errors } = await run(...command);
    expect(errors).toBe("");
    expect(output).toContain("gotcha");
    expect(output).not.toMatch(/[^\P{C}\n]/u);
    // A suggested command must quote the name as a single shell word.
    expect(output).not.toMatch(/drizzle-queue resume-queue (?!--url … ['\w])/);
  }
});
