/** Locks the thing that a form acts on, and reads its current facts. */

import type { Row } from "../../db/executor.js";
import { type StatementFactory, statement, type Values } from "../../db/statements/statement.js";
import { type AdminQueueConfig, toExecutor } from "../../feature-admin/arguments.js";
import { listStepsIfAny } from "../../features/steps/admin.js";
import { epochMsToDateOrNull } from "../../row/read.js";
import { isDebounced, isFailedAndBlocksKey, isReady } from "../../row/states.js";
import type { AdminScope } from "../scope.js";
import {
  decodeFacts,
  type Facts,
  getJobFacts,
  getMessageWaits,
  type MessageRef,
  toWait,
} from "./facts.js";

export interface ActingScope extends AdminScope {
  readonly appQueue: AdminQueueConfig;
}

interface JobSubject {
  readonly kind: "job";
  readonly id: number;
  /** Only `run-now` and `reschedule` depend on what the job waits for. */
  readonly action: string;
  readonly message?: MessageRef;
}

interface NamedSubject {
  readonly kind: "queue" | "jobs" | "schedule" | "limit" | "throttle";
  readonly name: string;
  /** A limit key, or the key of a user schedule. */
  readonly key: string | null;
  readonly action: string;
}

export type Subject = JobSubject | NamedSubject;

const LOCK_SEEN_JOB = statement(
  "lock_seen_job",
  `select (${isFailedAndBlocksKey()}) is true as holds, (${isDebounced()}) is true as debounced
  from {jobs} where id = $id::bigint for no key update`,
);

const lockPauseSql = (table: string, condition: string, column = "paused_at"): string =>
  `select date_part('epoch', ${column}) * 1000::float8 as at from ${table} where ${condition} for no key update`;

const LOCK_SEEN_QUEUE = statement(
  "lock_seen_queue",
  lockPauseSql("{controls}", "queue = $name::text"),
);
const LOCK_SEEN_JOB_NAME = statement(
  "lock_seen_job_name",
  lockPauseSql("{controls}", "paused_job = $name::text", "job_paused_at"),
);
const LOCK_SEEN_SCHEDULE = statement(
  "lock_seen_schedule",
  lockPauseSql("{schedules}", "name = $name::text"),
);
const LOCK_SEEN_USER_SCHEDULE = statement(
  "lock_seen_user_schedule",
  lockPauseSql("{userSchedules}", "name = $name::text and key = $key::text"),
);

/** An advisory lock, since an override that does not exist yet has no row to lock. */
const LOCK_SEEN_LIMIT = statement(
  "lock_seen_limit",
  "select pg_advisory_xact_lock(hashtextextended($target::text, 0))::text as locked",
);

/**
 * Whether the throttle that ends at `$ms` is still in force, and only snoozes have extended it. Each
 * extension is a row. That of a snooze ends at the very microsecond when a snoozed job is due.
 */
const IS_SAME_THROTTLE = statement(
  "is_same_throttle",
  `
  select (bool_or(abs(later_ms) < 1::float8) or $may_have_ended::boolean) and bool_and(later_ms < 1::float8 or exists (
    select from generate_series(0, 9) as level (priority) cross join lateral (
      select from {jobs} where ${isReady()} and queue = $name::text and priority = level.priority
        and available_at = held_until and waits_for = 'snooze' limit 1
    ) as job
  )) is not false as same
  from (
    select held_until, date_part('epoch', held_until) * 1000::float8 - $ms::float8 as later_ms from {limits}
    where of_queue = $name::text and limit_key = coalesce($key::text, '') and held_until > statement_timestamp()
  ) as throttle`,
);

const readRow = async (
  { db, tables }: ActingScope,
  factory: StatementFactory,
  values: Values,
): Promise<Row | undefined> => (await toExecutor("dashboard", db).run(factory(tables, values)))[0];

/** Returns no facts of a job or schedule that is gone, which its action then reports. */
export async function lockAndReadFacts(
  scope: ActingScope,
  subject: Subject,
  seen: string,
): Promise<Facts> {
  if (subject.kind === "job") return readJobFacts(scope, subject);
  const { kind, name, key } = subject;
  if (kind === "limit" || kind === "throttle") return readLimitFacts(scope, subject, seen);
  const ofSchedule = key === null ? LOCK_SEEN_SCHEDULE : LOCK_SEEN_USER_SCHEDULE;
  const lock = { queue: LOCK_SEEN_QUEUE, jobs: LOCK_SEEN_JOB_NAME, schedule: ofSchedule }[kind];
  const row = await readRow(scope, lock, { name, key });
  if (row === undefined) return kind === "schedule" ? {} : { pausedAt: null };
  return { pausedAt: epochMsToDateOrNull(row["at"] as number | null) };
}

async function readJobFacts(
  scope: ActingScope,
  { id, action, message }: JobSubject,
): Promise<Facts> {
  const { admin, db } = scope;
  const row = await readRow(scope, LOCK_SEEN_JOB, { id });
  const job = await admin.getJob(db, id);
  if (job === undefined) return {};
  const { steps } = await listStepsIfAny(admin, db, job, 0);
  const { sleep, dueAt, ...own } = getJobFacts(job, steps);
  // Only its loss counts, since a page may not know of a second failed job that holds the same key.
  const hold = row?.["holds"] !== true && { holdsKey: false };
  const facts = { ...own, ...hold, startedAt: job.startedAt };
  if (message) return { ...facts, wait: toWait(getMessageWaits(job, steps, message)[0]) };
  if (action === "reschedule") return { ...facts, dueAt };
  if (action !== "run-now") return facts;
  // A job that is due has no delay left to end, and every enqueue moves a debounced one.
  return row?.["debounced"] === true || job.availableAt <= new Date()
    ? { ...facts, sleep }
    : { ...facts, sleep, dueAt };
}

async function readLimitFacts(
  scope: ActingScope,
  { kind, name, key, action }: NamedSubject,
  seen: string,
): Promise<Facts> {
  const { admin, db, tables } = scope;
  await readRow(scope, LOCK_SEEN_LIMIT, { target: JSON.stringify([tables.controls, name, key]) });
  // The queue's own entry is listed before those of its keys.
  const filter = { queue: name, ...(key !== null && { limitKey: key }), limit: 1 };
  if (kind === "limit") {
    const [override] = await admin.listOverrides(db, filter);
    return { limit: override?.limitKey === key ? override.limit : null };
  }
  const ms = Date.parse(String(decodeFacts(seen).get("until")).replaceAll('"', ""));
  // Handlers' throttles come and go, and must not keep an operator from holding their queue.
  const values = { name, key, ms: ms || 0, may_have_ended: action === "set-throttle" };
  if ((await readRow(scope, IS_SAME_THROTTLE, values))?.["same"]) return {};
  const [throttle] = await admin.listThrottles(db, filter);
  return { until: throttle?.limitKey === key ? throttle.until : null };
}
