/** Rows that give one problem of each kind, written in SQL so that they suit any driver. */
import type { ExpectedProblem } from "../../operator/diagnosis/situations.js";

export const EVERY_KIND_SQL: readonly string[] = [
  `insert into queue_jobs (queue, name, payload, created_at, available_at)
   values ('default', 'mail', '{}', now() - interval '90 minutes', now() - interval '90 minutes')`,
  "insert into queue_controls (queue, paused_at) values ('video', now() - interval '1 day')",
  `insert into queue_jobs (queue, name, payload, ordering_key, status, outcome, finished_at, holds_key)
   values ('default', 'book', '{}', 'a', 'failed', 'failed', now(), true)`,
  `insert into queue_schedules (name, last_due_at, next_due_at)
   values ('nightly', now() - interval '2 days', now() - interval '1 day')`,
  `insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
   select 1, date_trunc('minute', now()) - age * interval '1 minute', 'default', 'sync', 0, 0, 10, '{}', '{}'
   from generate_series(1, 5) as age`,
];

export const EVERY_KIND: readonly ExpectedProblem[] = [
  { kind: "late", queue: "default", jobName: "mail" },
  { kind: "paused", queue: "video" },
  { kind: "blocked", queue: "default", jobName: "book" },
  { kind: "schedule", schedule: "nightly" },
  { kind: "failing", queue: "default", jobName: "sync" },
];
