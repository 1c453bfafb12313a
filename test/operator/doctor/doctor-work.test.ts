/** The level and check under which `doctor` reports jobs, workers and schedules. */
import { afterAll, beforeEach, expect, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { runDoctor } from "../diagnosis/doctor.js";

const fixture = await openFixture();
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const ago = (minutes: number): string => `now() - interval '${minutes} minutes'`;
const job = (columns: string, values: string): string =>
  `insert into queue_jobs (queue, name, payload, ${columns}) values ('default', 'report', '{}', ${values})`;
const leased = (until: string): string =>
  job("status, started_at, lease_until", `'running', ${ago(3)}, ${until}`);
const worker = (queues: string, seenAt = "now()"): string =>
  `insert into queue_workers (id, queues, names, poll_interval_ms, seen_at) values ('w', '{${queues}}', '{report}', 1000, ${seenAt})`;
const schedule = (pausedAt: string): string =>
  `insert into queue_schedules (name, last_due_at, next_due_at, paused_at) values ('nightly', ${ago(99)}, ${ago(11)}, ${pausedAt})`;
const DUE = job("available_at", ago(5));
const UNREADABLE = job(
  "last_error, available_at, error_history",
  "'STORED_PAYLOAD_INVALID: no', now(), jsonb_build_array(jsonb_build_object('dueAt', extract(epoch from now())))",
);
const WORKER = worker("default");
const PAUSE = `insert into queue_controls values ('default', ${ago(9)})`;
const DONE = job("status, outcome, started_at, finished_at", "'done', 'done', now(), now()");

test.each<[string, string[], string[]]>([
  ["due jobs with a live worker", [DUE, WORKER], []],
  ["due jobs without a worker", [DUE], ["error workers"]],
  ["due jobs with a dead worker", [DUE, worker("default", ago(5))], ["error workers"]],
  ["due jobs in a queue that no worker serves", [DUE, worker("mails")], ["error workers"]],
  ["a drain for a queue that no worker serves", [DUE, DONE, worker("mails")], []],
  ["running jobs whose worker is not registered", [DUE, leased(ago(-1))], []],
  ["unreadable payloads", [UNREADABLE, WORKER], ["warning payloads"]],
  ["scheduled jobs without a worker", [job("available_at", ago(-60))], ["warning workers"]],
  [
    "failed jobs without a worker",
    [job("status, outcome, finished_at", "'failed', 'failed', now()")],
    [],
  ],
  ["a lease that expired 15 s ago", [leased(ago(0.25)), WORKER], []],
  ["a lease that expired 2 min ago", [leased(ago(2)), WORKER], ["warning lost_jobs"]],
  ["a backlog", [job("available_at", ago(11)), WORKER], ["hint backlog"]],
  ["a paused queue", [DUE, WORKER, PAUSE], ["hint paused_queues"]],
  ["a late schedule", [schedule("null")], ["warning schedules"]],
  ["a paused schedule", [schedule(ago(20))], []],
])("doctor reports a problem only if work is stuck, given %s", async (_, rows, expected) => {
  await fixture.rows(rows.join(";"));
  // The other checks depend on the test server and on its other sessions.
  const found = (await runDoctor(fixture))
    .filter(({ check }) =>
      /^(workers|payloads|lost_jobs|backlog|paused_queues|schedules|problems|failures)$/.test(
        check,
      ),
    )
    .map(({ level, check }) => `${level} ${check}`);
  expect(found).toEqual(expected);
});
