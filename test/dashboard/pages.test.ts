import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { keyAtLimitSql } from "../support/key-at-limit.js";
import { BASE_PATH, browse, insertFinished, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const insertWorker = (id: string, queues: readonly string[], names: readonly string[]) =>
  fixture.rows(
    "insert into queue_workers (id, queues, names, poll_interval_ms) values ($1, $2, $3, 1000)",
    [id, queues, names],
  );

describe("the overview", () => {
  test("shows each queue's job counts, oldest due job and workers", async () => {
    await queue.enqueueNow(fixture.db, "mail", {}, { runAt: new Date(Date.now() - 360_000) });
    await queue.enqueueNow(fixture.db, "mail", {}, { delay: { minutes: 1 } });
    await insertFinished(fixture, "failed", 2);
    await insertWorker("host:1:a", ["default"], ["report"]);
    const { status, text } = await browse(fixture).get();
    expect(status).toBe(200);
    expect(text).toContain(
      "Due 1 oldest 6 min Running 0 Scheduled 1 Retrying 0 Blocked 0 Failed 2 Workers 1",
    );
    expect(text).toContain("default report 0 0 0 0 2 1 1 Pause mails");
    expect(text).toContain("mails mail no worker 1 6 min 0 1 0 0 none 0 Measure Pause Failed");
    expect(text).toContain("report #");
    expect(text).toContain("Error: no paper");
  });

  test("lists defined and paused queues even if they have no jobs", async () => {
    await fixture.rows("insert into queue_controls values ('other', now())");
    const { text } = await browse(fixture).get("/");
    for (const part of ["default 0", "mails 0", "other paused"]) expect(text).toContain(part);
  });

  test("shows limit keys at their concurrency limit, with the number of waiting jobs", async () => {
    await fixture.rows(keyAtLimitSql("<b>acme", 3));
    const { text } = await browse(fixture).get("/limits");
    expect(text).toContain("&lt;b&gt;acme sync sync 2 at once 2 of 2 3");
  });

  test("counts a backlog and its job names exactly", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload)
       select 'default', case when nth <= 4000 then 'early' else 'late' end, '{}' from generate_series(1, 10001) as nth`,
    );
    await queue.enqueueNow(fixture.db, "mail", {});
    expect((await browse(fixture).get()).text).toContain("Due 10,002 ");
    const { text } = await browse(fixture).get("/all-queues");
    expect(text).toMatch(/early 4,000 .* late 6,001 .* mails mail no worker 1 /);
  });
});

test("shows a running job's progress in the list and on the job page", async () => {
  const [job] = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, status, attempts, lease_version, started_at, lease_until, progress)
     values ('default', 'report', '{}', 'running', 1, 4, now(), now() + interval '1 minute',
       '{"run":4,"done":3,"of":1200,"note":"<b>Page 3"}') returning id::int`,
  );
  for (const path of ["/jobs?status=running", `/jobs/${job?.id}`]) {
    const { body } = await browse(fixture).get(path);
    expect(body).toContain(
      '<progress max="1200" value="3"></progress> 3 of 1,200, &lt;b&gt;Page 3',
    );
  }
});

describe("the job list", () => {
  test("paginates without gaps or duplicates", async () => {
    const ids = await insertFinished(fixture, "failed", 120);
    const browser = browse(fixture);
    const listedIds: number[] = [];
    let path = "/jobs?status=failed";
    while (path !== "") {
      const { body } = await browser.get(path);
      listedIds.push(
        ...[...body.matchAll(/name="job" value="(\d+)"/g)].map(([, id]) => Number(id)),
      );
      const next = /rel="next" href="([^"]+)"/.exec(body)?.[1]?.replaceAll("&amp;", "&");
      path = next === undefined ? "" : `/jobs${next}`;
    }
    expect(listedIds).toEqual(ids);
  });

  test("filters by job name and queue, and opens a job by id", async () => {
    const mail = await queue.enqueueNow(fixture.db, "mail", {});
    const report = await queue.enqueueNow(fixture.db, "report", {});
    const browser = browse(fixture);
    for (const filter of ["name=mail", "queue=mails", "name=mail&queue=mails"]) {
      const { body } = await browser.get(`/jobs?status=queued&id=&${filter}`);
      expect(body).toContain(`/jobs/${mail.id}"`);
      expect(body).not.toContain(`/jobs/${report.id}"`);
    }
    expect((await browser.get(`/jobs?status=failed&id=${report.id}`)).text).toContain(
      `report #${report.id} queued`,
    );
    expect((await browser.get("/jobs?status=running")).text).toContain("No jobs found.");
  });

  test.each([
    ["a malformed cursor", "/jobs?status=failed&after=2"],
    ["a name with a NUL", "/jobs?status=failed&name=%00"],
    ["a name that is too long", `/jobs?status=failed&name=${"x".repeat(129)}`],
  ])("rejects %s, and explains why", async (_, path) => {
    const { status, text } = await browse(fixture).get(path);
    expect(status).toBe(400);
    expect(text).toMatch(/^Invalid request (after|name) /);
  });
});

describe("the job page", () => {
  test("shows errors with stack traces, and hides the payload by default", async () => {
    const [id] = await insertFinished(fixture, "failed", 1);
    const errors = [1, 2].map((attempt) => ({
      attempt,
      at: "2026-01-01T00:00:00.000Z",
      name: "Error",
      message: `no paper ${attempt}`,
      stack: "    at print (printer.ts:1:1)",
    }));
    await fixture.rows("update queue_jobs set error_history = $1, idempotency_key = 'key 7'", [
      JSON.stringify(errors),
    ]);
    const { text, body } = await browse(fixture).get(`/jobs/${id}`);
    expect(text).toMatch(/^report #\d+ failed Requeue Pause all report jobs Queue default/);
    expect(text).toContain("Attempts 3 of 10");
    expect(text).toContain("Idempotency key key 7");
    expect(text).toMatch(
      /Attempt 2 failed Error: no paper 2 Attempt 2, 2026-01-01 00:00:00 UTC \S+ \S+ ago at print \(printer.ts:1:1\)/,
    );
    expect(body.slice(body.indexOf("<body"))).not.toContain("marker");
  });

  test("renders a job whose error history is malformed", async () => {
    const [id] = await insertFinished(fixture, "failed", 1);
    await fixture.rows(`update queue_jobs set error_history = '[{"at":"yesterday"}]'`);
    expect(await browse(fixture).get(`/jobs/${id}`)).toMatchObject({
      status: 200,
      text: expect.stringContaining("yesterday"),
    });
  });

  test("shows the payload and result if showPayloads is set", async () => {
    const [id] = await insertFinished(fixture, "done", 1);
    await fixture.rows(`update queue_jobs set result = '{"messageId":"m 1"}'`);
    const { text } = await browse(fixture, { showPayloads: true }).get(`/jobs/${id}`);
    expect(text).toContain("Payload { &quot;secret&quot;: &quot;marker&quot; }");
    expect(text).toContain("Result { &quot;messageId&quot;: &quot;m 1&quot; }");
  });

  test("explains why a queued job is waiting", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "mail", {}, { delay: { minutes: 10 } });
    const browser = browse(fixture);
    const getPageText = async () => (await browser.get(`/jobs/${id}`)).text;
    expect(await getPageText()).toMatch(
      /queued Waiting for its scheduled time: .* No running worker serves/,
    );
    await insertWorker("host:1:a", ["default"], ["mail"]);
    expect(await getPageText()).toContain("No running worker serves");
    await insertWorker("host:1:b", ["mails"], ["mail"]);
    await fixture.rows("update queue_jobs set available_at = now()");
    expect(await getPageText()).toContain("It will start when a worker has a free slot");
    await fixture.rows("update queue_jobs set blockers = 1, ordering_key = 'a'");
    await fixture.rows("insert into queue_controls values ('mails', now())");
    expect(await getPageText()).toMatch(
      /queued No earlier job with the same ordering key .* has been paused since/,
    );
  });

  test("shows that a running job's lease has expired", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "mail", {});
    await fixture.rows(
      "update queue_jobs set status = 'running', lease_until = now() - interval '1 second'",
    );
    const { text } = await browse(fixture).get(`/jobs/${id}`);
    expect(text).toContain("stopped renewing the lease, which expired");
  });
});

test("a result's count has a thousands separator", async () => {
  expect((await browse(fixture).get("?told=cancelled-4868")).text).toContain("4,868 cancelled");
});

test("an explanation marks its own times, but not one in a name", async () => {
  const name = "<b> 2020-01-04 20:00:00 UTC (in 5 min)";
  const [job] = await fixture.rows<{ id: number }>(
    "insert into queue_jobs (queue, name, payload, available_at) values ($1, $1, '{}', '2090-01-01Z') returning id",
    [name],
  );
  const { body } = await browse(fixture).get(`/jobs/${job?.id}`);
  expect(body).toMatch(/class="remark">[^<]*<time datetime="2090-01-01T00:00:00.000Z">/);
  expect(body).toMatch(/class="remark">[^<]*&lt;b&gt; 2020-01-04 20:00:00 UTC/);
});

test("the schedules page shows last and next occurrences, and flags overdue schedules", async () => {
  await fixture.rows(
    `insert into queue_schedules (name, last_due_at, next_due_at, last_job_id, paused_at) values
      ('gone', now() - interval '3 days', now() - interval '49 hours', 7, null),
      ('nightly', date_trunc('second', now()) - interval '5 hours', now() + interval '601 seconds', 8, null),
      ('resting', now(), now() - interval '3 days', null, now())`,
  );
  const { text } = await browse(fixture).get("/schedules");
  expect(text).toContain("gone Overdue");
  expect(text).toMatch(/nightly in 10 min 5 h ago #8 no longer stored, outcome unknown Pause/);
  expect(text).toMatch(/resting paused (now|0 s ago) None yet Resume/);
  await fixture.clear();
  expect((await browse(fixture).get("/schedules")).text).toContain(
    "No schedules. They appear here once",
  );
});

test.each(["/nothing", "/jobs/12/more", "x"])("responds with 404 to %s", async (path) => {
  const { status, text } = await browse(fixture).get(path);
  expect(status).toBe(404);
  expect(text).toContain(`The dashboard is mounted at ${BASE_PATH}`);
});

const jobPaths = (...ids: string[]) => ids.flatMap((id) => [`/jobs/${id}`, `/jobs?id=${id}`]);

test.each(jobPaths("0", "abc", "-1", "1.5", "1e3", "0x1"))(
  "explains the invalid job id at %j",
  async (path) => {
    const { status, text } = await browse(fixture).get(path);
    expect(status).toBe(404);
    expect(text).toContain("A job id is a positive integer.");
  },
);

test.each(jobPaths("9007199254740993", "9".repeat(30)))(
  "rejects a job id that is not a safe integer at %j",
  async (path) => {
    const { status, text } = await browse(fixture).get(path);
    expect({ status, text }).toEqual({
      status: 400,
      text: expect.stringContaining("id must be a number from 1 to 9007199254740991"),
    });
  },
);

test.each(["/jobs/04711", "/jobs?id=04711"])("ignores leading zeros at %s", async (path) => {
  expect((await browse(fixture).get(path)).text).toContain("Job 4711 not found");
});

test("responds with 404 for a job that does not exist", async () => {
  expect(await browse(fixture).get("/jobs/4711")).toMatchObject({
    status: 404,
    text: expect.stringContaining("Job 4711 not found"),
  });
});

test.each<[path: string, statements: number]>([
  // Its independent reads are joined.
  ["", 6],
  ["/jobs?status=failed", 3],
  ["/jobs/1", 3],
  ["/schedules", 3],
  ["/nothing", 0],
])("the page %j runs %i SQL statements, one at a time", async (path, expected) => {
  await fixture.rows(
    "insert into queue_jobs (id, queue, name, payload) overriding system value values (1, 'default', 'report', '{}')",
  );
  let [sent, inFlight, most] = [0, 0, 0];
  const db = {
    async execute(query: never) {
      sent += 1;
      inFlight += 1;
      most = Math.max(most, inFlight);
      return fixture.db.execute(query).finally(() => {
        inFlight -= 1;
      });
    },
    selectDistinctOn: () => undefined,
  };
  await browse(fixture, { db }).get(path);
  expect({ sent, most }).toEqual({ sent: expected, most: Math.min(expected, 1) });
});
