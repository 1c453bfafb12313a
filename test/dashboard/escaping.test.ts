import { afterAll, beforeAll, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { browse } from "./fixture.js";

/** An XSS string that tries to break out of text, quoted attributes, scripts and comments. */
const HOSTILE = `" onclick="alert(1)" x="'></script></textarea>--><img src=x onerror=alert(1)>&lt;\u202E`;
const LONG = `${HOSTILE}${"漢\u{1F600}é".repeat(2_000)}`;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  const errors = [1, 2].map((attempt) => ({
    attempt,
    at: "2026-01-01T00:00:00Z",
    name: LONG,
    message: LONG,
    stack: LONG,
    startedAt: "2026-01-01T00:00:00Z",
    worker: HOSTILE,
  }));
  const text = [HOSTILE, JSON.stringify({ [HOSTILE]: LONG }), LONG, JSON.stringify(errors)];
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, last_error, error_history, idempotency_key, ordering_key, locked_by, status, outcome, finished_at, result)
     select $1, $1, $2, $3, $4, $1 || of, $1, $1, of, case when of <> 'queued' then of end, case when of <> 'queued' then now() end, $2
     from unnest(array['queued', 'done', 'failed', 'cancelled']) as of`,
    text,
  );
  await fixture.rows(
    "insert into queue_workers (id, queues, names, poll_interval_ms) values ($1, array[$1], array[$1], 1000)",
    [HOSTILE],
  );
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, locked_by, started_at, lease_until, tags)
     select $1, $1, '{}', 'running', worker, now(), now(), jsonb_build_object($1::text, $1::text)
     from unnest(array[$1::text, $1 || 'drain']) as worker`,
    [HOSTILE],
  );
  await fixture.rows(
    `insert into queue_limits (queue, of_queue, limit_key, held_until, max_running)
     values ('throttle', $1, $1, now() + interval '1 hour', null), ($1, null, null, null, 3)`,
    [HOSTILE],
  );
  await fixture.rows("insert into queue_controls values ($1, now())", [HOSTILE]);
  await fixture.rows(
    `insert into queue_steps (job_id, kind, name, message, key, ended_at, value, children)
     values (1, 'message', $1, $1, $1, null, null, null), (1, 'step', $1, null, null, now(), $2, null),
       (1, 'jobs', $1, null, null, null, null, jsonb_build_object('name', $1::text, 'count', 2, 'ids', '{2,99}'))`,
    [HOSTILE, JSON.stringify({ [HOSTILE]: LONG })],
  );
  // Suspend job 1, so that it is waiting for its message and child jobs.
  await fixture.rows("update queue_jobs set available_at = 'infinity' where id = 1");
  await fixture.rows(
    `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
     values (1, date_trunc('minute', now() - interval '5 minutes'), $1, $1, 7, 1, 2, '{7}', '{0, 7}')`,
    [HOSTILE],
  );
  await fixture.rows(
    "insert into queue_schedules (name, last_due_at, last_job_id) values ($1, now(), 3)",
    [HOSTILE],
  );
});
afterAll(() => fixture.close());

const query = encodeURIComponent(HOSTILE);

/** Returns the HTML of the page's body. */
const extractBody = (body: string): string => /<body[^>]*>(.*)<\/body>/s.exec(body)?.[1] ?? "";

test.each<[path: string, isShown: boolean]>([
  ["", true],
  ["/schedules", true],
  ["/workers", true],
  ["/all-queues", true],
  ["/limits", true],
  [
    `/limits?name=${query}&key=${query}&unit=${query}&told=throttled-1.until-1900000000000.${query}`,
    true,
  ],
  ["/activity", true],
  [`/activity?sort=${query}`, true],
  [`/activity?period=hour&name=${query}&queue=${query}`, true],
  [`/activity?period=${query}&name=${query}`, true],
  ["/jobs/1", true],
  ["/jobs/2", true],
  ["/jobs/3", true],
  ["/jobs?status=queued", true],
  ["/jobs?status=failed", true],
  [`/jobs?status=failed&name=${query}&queue=${query}`, true],
  [`/jobs?status=${query}&told=${query}`, true],
  [`/jobs?status=failed&after=${query}`, false],
  [`/${query}`, false],
])("escapes job data, worker data and URL parameters at %s", async (path, isShown) => {
  const browser = browse(fixture, { showPayloads: true, allow: ["set-limit"] });
  const { body } = await browser.get(path);
  expect(extractBody(body).length).toBeGreaterThan(500);
  expectEscaped(body, isShown);
});

test.each(["set-throttle", "set-limit"])(
  "escapes what was typed into a refused %s",
  async (action) => {
    const fields = ["name", "key", "for", "unit", "running", "keystarts"];
    const form = { action, ...Object.fromEntries(fields.map((field) => [field, HOSTILE])) };
    const { status, body } = await browse(fixture, { allow: ["set-limit"] }).post("/limits", form);
    expect(status).toBe(400);
    expectEscaped(body, true);
  },
);

function expectEscaped(body: string, isShown: boolean): void {
  const page = extractBody(body);
  expect(page.includes("&quot;&#39;&gt;&lt;/script&gt;")).toBe(isShown);
  // After removing well-formed tags, no angle brackets may remain.
  const tag = /<\/?[a-z][a-z0-9]*(?: [a-z-]+(?:="[^"<>]*")?)*>/g;
  expect(page.replaceAll(tag, "").match(/.{0,40}[<>].{0,40}/)).toBeNull();
  expect(page).not.toContain('onclick="');
}

test("replaces bidi control characters in visible text, but keeps them in form values", async () => {
  const { body } = await browse(fixture, { showPayloads: true }).get();
  // Ignore attribute values, which keep the original characters.
  const visibleHtml = body.replaceAll(/="[^"]*"/g, "");
  expect(visibleHtml).toContain("&amp;lt;\uFFFD");
  expect(visibleHtml).not.toMatch(/[\u200E\u200F\u202A-\u202E\u2066-\u2069]/);
  expect(body).toContain("&amp;lt;\u202E");
  const job = await browse(fixture, { showPayloads: true }).get("/jobs/1");
  expect(job.body).toContain("&amp;lt;\\u202e");
});

test("does not echo a NUL byte from the URL", async () => {
  const { status, body } = await browse(fixture).get("/jobs?status=failed&name=a%00b");
  expect(status).toBe(400);
  expect(body).not.toContain("\0");
});

test("keeps the joiners of Persian words and emoji", async () => {
  const name = "\u0645\u06CC\u200C\u062E\u0648\u0627\u0647\u0645 👩\u200D💻";
  await fixture.rows("insert into queue_jobs (queue, name, payload) values ('default', $1, '{}')", [
    name,
  ]);
  expect((await browse(fixture).get("/recent")).text).toContain(name);
});
