import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { browse, insertFinished, queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const statuses = async (): Promise<readonly string[]> =>
  (await fixture.rows<{ status: string }>("select status from queue_jobs order by id")).map(
    ({ status }) => status,
  );

describe("job actions", () => {
  test("requeues the selected jobs, or all jobs shown on the page", async () => {
    const [first = 0, second = 0] = await insertFinished(fixture, "failed", 4);
    const browser = browse(fixture);
    const chosen = await browser.post("/jobs?status=failed", {
      action: "requeue",
      job: String(first),
      shown: `${first},${second}`,
    });
    expect(chosen.text).toMatch(/^Requeued\. Failed jobs/);
    expect(await statuses()).toEqual(["queued", "failed", "failed", "failed"]);
    const { body } = await browser.get("/jobs?status=failed");
    const shown = /name="shown" value="([\d,]+)"/.exec(body)?.[1] ?? "";
    const all = await browser.post("/jobs?status=failed", { action: "requeue:shown", shown });
    expect(all.text).toMatch(/^3 requeued\. Failed jobs .* No jobs found\.$/);
    expect(await statuses()).toEqual(["queued", "queued", "queued", "queued"]);
  });

  test("cancels the jobs on all pages of a list, including those blocked by their ordering key", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload, ordering_key, blockers)
       select 'payouts', 'payout', '{}', n % 3, (n > 3)::int from generate_series(1, 200) as n`,
    );
    const mail = await queue.enqueueNow(fixture.db, "mail", {});
    const browser = browse(fixture);
    const { text } = await browser.get("/jobs?status=queued&queue=payouts");
    expect(text).toContain("All matching (200): Run now Cancel");
    expect(text.match(/payouts 0 of 10 blocked/g)).toHaveLength(47);
    const path = "/jobs?status=queued&queue=payouts&after=7";
    const cancelled = await browser.post(path, { action: "cancel:all", shown: "" });
    expect(cancelled.text).toMatch(/^200 cancelled\. Queued jobs .* No jobs found\.$/);
    expect(await fixture.rows("select id::int from queue_jobs where status = 'queued'")).toEqual([
      { id: mail.id },
    ]);
  });

  test("runs a delayed job now, and cancels a job", async () => {
    const waiting = await queue.enqueueNow(fixture.db, "report", {}, { delay: { minutes: 10 } });
    const browser = browse(fixture);
    const job = String(waiting.id);
    const path = `/jobs/${job}`;
    expect((await browser.post(path, { action: "run-now", job })).text).toMatch(/^Due now\./);
    expect((await browser.get(path)).text).not.toContain("Waiting for its scheduled time");
    expect((await browser.post(path, { action: "cancel", job })).text).toMatch(
      /^Cancelled\. report #\d+ cancelled Requeue/,
    );
    expect((await browser.post(path, { action: "cancel", job })).text).toMatch(
      /^Already finished\./,
    );
  });

  test("reports locked jobs separately, and still changes the others", async () => {
    const ids = await insertFinished(fixture, "failed", 3);
    const lockingClient = await fixture.pool.connect();
    await lockingClient.query(
      "begin; select from queue_jobs where id = (select min(id) from queue_jobs) for update",
    );
    const { text } = await browse(fixture).post("/jobs?status=failed", {
      action: "requeue:shown",
      shown: ids.join(","),
    });
    await lockingClient.query("rollback");
    lockingClient.release();
    expect(text).toMatch(/^1 locked by another transaction: try again; 2 requeued\./);
    expect(await statuses()).toEqual(["failed", "queued", "queued"]);
  });

  test("changes nothing if no job is selected", async () => {
    await insertFinished(fixture, "failed", 1);
    const { text } = await browse(fixture).post("/jobs?status=failed", { action: "requeue" });
    expect(text).toMatch(/^No jobs selected\./);
    expect(await statuses()).toEqual(["failed"]);
  });
});

test("pauses and resumes a queue", async () => {
  const browser = browse(fixture);
  const pause = { action: "pause-queue", name: "mails" };
  expect((await browser.post("", pause)).text).toMatch(/^Paused\. .* mails paused/);
  expect((await browser.post("", pause)).text).toMatch(/^Already in that state/);
  const resumed = await browser.post("", { action: "resume-queue", name: "mails" });
  expect(resumed.text).toMatch(/^Resumed\./);
  expect(resumed.text).not.toContain("mails paused");
  expect((await browser.post("", { ...pause, name: "mials" })).text).toContain(
    "but no job or worker uses this name",
  );
});

test("pauses and resumes a schedule", async () => {
  await fixture.rows("insert into queue_schedules (name, last_due_at) values ('nightly', now())");
  const browser = browse(fixture);
  const name = "nightly";
  const paused = await browser.post("/schedules", { action: "pause-schedule", name });
  expect(paused.text).toMatch(/^Paused\. Schedules .* nightly paused/);
  const resumed = await browser.post("/schedules", { action: "resume-schedule", name });
  expect(resumed.text).toMatch(/^Resumed\. /);
  const gone = await browser.post("/schedules", { action: "pause-schedule", name: "gone" });
  expect(gone.text).toMatch(/^Not found\./);
});

test.each<[string, Readonly<Record<string, string>>, RegExp]>([
  ["no action", { job: "1" }, /has no action/],
  ["an unknown action", { action: "archive", job: "1" }, /has no action/],
  ["a non-numeric job id", { action: "cancel", job: "1; drop" }, /ids\[0\] must be/],
  ["a queue without a name", { action: "pause-queue" }, /queue must be 1 to 128 bytes/],
  [
    "a thousand and one jobs",
    { action: "cancel:shown", shown: "1,".repeat(1_001) },
    /At most 1000/,
  ],
])("rejects a form with %s, and explains why", async (_, fields, expectedMessage) => {
  await queue.enqueueNow(fixture.db, "report", {});
  const { status, text } = await browse(fixture).post("/jobs", fields);
  expect({ status, text }).toEqual({ status: 400, text: expect.stringMatching(expectedMessage) });
  expect(await statuses()).toEqual(["queued"]);
});

test("a crafted query string cannot inject text into the message shown after an action", async () => {
  const { body } = await browse(fixture).get("/jobs?told=requeued-2.hacked-3.<b>-1.busy-0");
  expect(body).toContain('role="status">2 requeued.</p>');
  expect(body).not.toMatch(/hacked|<b>/);
});
