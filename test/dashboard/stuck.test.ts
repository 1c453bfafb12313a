import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { browse, hiddenFields } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const insertJobs = (count: number, columns: Readonly<Record<string, string>>) =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, ${Object.keys(columns).join(", ")})
     select 'mails', 'letter', '{}', ${Object.values(columns).join(", ")} from generate_series(1, $1::int) as n`,
    [count],
  );
const insertWorker = (names: string) =>
  fixture.rows(
    "insert into queue_workers (id, queues, names, poll_interval_ms) values ('host:1:a', '{mails}', $1::text::text[], 1000)",
    [names],
  );
const dueFor = (minutes: number) => ({
  available_at: `now() - interval '${minutes} minutes 5 seconds'`,
});

/** Returns the text of the overview's "Stuck" section. */
async function getStuckSection(): Promise<string> {
  const { text } = await browse(fixture).get();
  return (
    /^Overview (?:\d+ problems? ?,? )?(?:\d+ things? to watch )?(.*?) Due \d/.exec(text)?.[1] ??
    text
  );
}

test("reports nothing stuck for an idle queue", async () => {
  expect(await getStuckSection()).toBe("Nothing is stuck.");
});

test("reports a paused queue with its waiting jobs, and offers a Resume button", async () => {
  await insertWorker("{letter}");
  await insertJobs(3, dueFor(7));
  await fixture.rows(
    "insert into queue_controls values ('mails', now() - interval '2 minutes 5 seconds')",
  );
  expect(await getStuckSection()).toBe(
    "Queue mails was paused 2 min ago. 3 jobs are waiting, the oldest for 7 min. Resume the queue to start its jobs. View jobs . Resume",
  );
  const response = await browse(fixture).post("", { action: "resume-queue", name: "mails" });
  expect(response.text).toContain("Nothing is stuck.");
});

test("warns about queued jobs that no running worker can handle", async () => {
  await insertJobs(1, dueFor(3));
  expect(await getStuckSection()).toBe(
    "No workers are running. 1 job is waiting, the oldest for 3 min. Start a worker. Drains and workers behind a pooler are not visible. View jobs .",
  );
  await insertWorker("{report}");
  expect(await getStuckSection()).toMatch(
    /^No worker serves letter in mails \. 1 job is waiting, the oldest for 3 min\./,
  );
});

test("reports the job that blocks an ordering key and its error, and offers a Run now button", async () => {
  await insertWorker("{letter}");
  await insertJobs(5, {
    ordering_key: "'ada'",
    blockers: "(n > 1)::int",
    attempts: "2 * (n = 1)::int",
    last_error: "case when n = 1 then 'Error: no paper' end",
    available_at: "now() + case when n = 1 then 1 else -1 end * interval '9 minutes 5 seconds'",
  });
  expect(await getStuckSection()).toMatch(
    /^Key ada in mails waits for letter #\d+ , which errored \(Error: no paper\) and is due in 9 min\. 4 jobs are waiting\. They will continue when it finishes\. Run it now to skip the delay\. View jobs \. Run now$/,
  );
  const [head] = await fixture.rows<{ id: string }>("select min(id)::text as id from queue_jobs");
  await browse(fixture).post("", { action: "run-now", job: head?.id ?? "" });
  expect(await getStuckSection()).toBe("Nothing is stuck.");
});

test.each([
  ["retry", true],
  ["sleep", false],
])("after that button, a job that now waits for a %s is due: %s", async (waitsFor, isDue) => {
  await insertWorker("{letter}");
  const later = { available_at: "now() + interval '1 day'", waits_for: "'retry'" };
  await insertJobs(1, { ordering_key: "'ada'", attempts: "1", last_error: "'Error'", ...later });
  await insertJobs(1, { ordering_key: "'ada'", blockers: "1", ...dueFor(9) });
  const fields = hiddenFields(await browse(fixture).get(), '"run-now"');
  await fixture.rows("update queue_jobs set waits_for = $1 where blockers = 0", [waitsFor]);
  await browse(fixture).post("", { ...fields, action: "run-now" });
  expect(
    await fixture.rows("select available_at <= now() as due from queue_jobs where blockers = 0"),
  ).toEqual([{ due: isDue }]);
});

test("warns about expired leases, a queue that is falling behind and an overdue schedule", async () => {
  await insertWorker("{letter}");
  await insertJobs(2, {
    status: "'running'",
    lease_until: "now() - interval '6 minutes 5 seconds'",
    started_at: "now() - interval '7 minutes'",
  });
  await insertJobs(20, dueFor(12));
  await fixture.rows(
    "insert into queue_schedules (name, last_due_at, next_due_at) values ('nightly', now() - interval '3 days', now() - interval '49 hours')",
  );
  const text = await getStuckSection();
  expect(text).toContain("2 jobs letter in mails lost their worker 6 min ago.");
  expect(text).toContain("letter in mails is behind. 20 jobs are waiting, the oldest for 12 min.");
  expect(text).toContain("Schedule nightly was due 2 days ago, but no job was enqueued.");
});

test("warns only once that a queue is behind, even if its waiting jobs have different names", async () => {
  await insertWorker("{letter,parcel}");
  await insertJobs(20, dueFor(12));
  await fixture.rows("update queue_jobs set name = 'parcel' where id % 2 = 0");
  const text = await getStuckSection();
  expect(text).toContain("Queue mails is behind. 20 jobs are waiting,");
  expect(text.match(/is behind/g)).toHaveLength(1);
});

test.each([
  [2, 0, undefined],
  [5, 3, "3 more"],
  [30, 17, "28 more"],
])(
  "of %i alike rows, two are shown beside another kind, and %i are folded",
  async (count, folded, summary) => {
    await insertWorker("{letter}");
    await insertJobs(count, dueFor(3));
    await fixture.rows("update queue_jobs set name = 'unserved' || id");
    await insertJobs(1, dueFor(12));
    const [shown = "", fold = ""] = (await browse(fixture).get()).body.split(
      '<details id="more-stuck">',
    );
    expect(shown.match(/No worker serves/g)).toHaveLength(2);
    expect(shown).toContain("is behind");
    expect(fold.match(/No worker serves/g) ?? []).toHaveLength(folded);
    expect(/<summary>(.*?)</.exec(fold)?.[1]).toBe(summary);
  },
);

test("a read-only user sees why jobs are stuck, but no buttons", async () => {
  await insertJobs(3, dueFor(7));
  await insertWorker("{letter}");
  await fixture.rows("insert into queue_controls values ('mails', now())");
  const { text, body } = await browse(fixture, { authorize: () => "read-only" }).get();
  expect(text).toContain("Queue mails was paused");
  expect(text).not.toContain("Resume the queue");
  expect(text).toContain("View jobs");
  expect(body.slice(body.indexOf("<main"))).not.toContain("<form");
});
