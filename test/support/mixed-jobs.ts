/** Jobs of every kind that an operator must tell apart. */
import type { Fixture } from "./fixture.js";

const LATER = { available_at: "'2090-01-01 00:00+00'" };
const RETRY = { waits_for: "'retry'", attempts: "1", last_error: "'Error: no mail'" };
const BACKOFF = { ...RETRY, available_at: "now() + interval '1 hour'" };
const finished = (status: string, time: string) => ({
  status: `'${status}'`,
  outcome: `'${status}'`,
  finished_at: `'2020-01-01 ${time}+00'`,
  last_error: "'Error: no mail'",
});
const running = (lease: string) => ({
  ...RETRY,
  status: "'running'",
  started_at: "'2020-01-01 02:10+00'",
  lease_until: `now() + interval '${lease}'`,
});

/** SQL for the columns of each kind. */
const KINDS = {
  due: {},
  dueRetry: RETRY,
  retry: BACKOFF,
  stepRetry: BACKOFF,
  retryAndSleep: BACKOFF,
  sleeping: { ...RETRY, ...LATER, waits_for: "'sleep'" },
  delayed: LATER,
  blocked: { blockers: "1", ordering_key: "'ada'" },
  leased: running("1 hour"),
  lost: running("-1 hour"),
  failedBefore: finished("failed", "01:59:59.999999"),
  failedFirst: finished("failed", "02:00"),
  failedLast: finished("failed", "02:39:59.999999"),
  failedAfter: finished("failed", "02:40"),
  done: finished("done", "02:10"),
  cancelled: finished("cancelled", "02:10"),
  cancelledDelayed: { ...finished("cancelled", "03:00"), ...LATER },
};

export type Kind = keyof typeof KINDS;
const STEP_KINDS: Partial<Record<Kind, string>> = {
  stepRetry: "retry",
  retryAndSleep: "sleep",
  sleeping: "sleep",
};

/** Inserts a job of each kind, and returns the kinds by id. `columns` are SQL. */
export async function insertMixedJobs(
  fixture: Fixture,
  columns: Readonly<Record<string, string>> = {},
  kinds = Object.keys(KINDS) as readonly Kind[],
): Promise<ReadonlyMap<number, Kind>> {
  const kindById = new Map<number, Kind>();
  for (const kind of kinds) {
    const row = {
      queue: "'default'",
      name: "'report'",
      payload: `'"${kind}"'`,
      ...KINDS[kind],
      ...columns,
    };
    const [job] = await fixture.rows<{ id: number }>(
      `with job as (insert into queue_jobs (${Object.keys(row).join()}) overriding system value values (${Object.values(row).join()}) returning *),
       step as (
         insert into queue_steps (job_id, job_created_at, kind, name, started_at, due_at, value)
         select id, created_at, $1, 'send', now(), available_at, '{"error":{"name":"Error","message":"no ink"}}' from job where $1::text is not null
       )
       select id::int from job`,
      [STEP_KINDS[kind] ?? null],
    );
    kindById.set(job?.id ?? 0, kind);
  }
  return kindById;
}
