import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { queueExtrasSql } from "drizzle-queue/schema";
import type pg from "pg";
import { z } from "zod";

/** SQL expressions that map the row number `n` to one of 4 queues and 20 job names. */
const QUEUE_SQL = "(array['default', 'mails', 'media', 'billing'])[1 + n % 4]";
const NAME_SQL = `(array['report', 'mail', 'resize', 'invoice'])[1 + n % 4] || (array['', '-daily', '-export', '-import', '-sync'])[1 + n % 5]`;
const PAYLOAD_SQL = `'{"customerId": 4711, "format": "pdf"}'`;
const ERROR_SQL = `case n % 7
  when 0 then 'Error: connect ETIMEDOUT 10.0.0.' || n % 250 || ':443'
  when 1 then 'Error: Request failed with status code 429'
  when 2 then 'TypeError: Cannot read properties of undefined (reading ''address'')'
  else 'Error: Order ' || n || ' was not found' end`;

/**
 * Values of the "tenant" tag. "rare" owns the three oldest jobs, "past" the next 10 %, and "large"
 * 10 % spread over the remainder. The other 1,000 tenants share the rest.
 */
const TENANTS = [
  "rare",
  "past",
  "large",
  ...Array.from({ length: 1_000 }, (_, nth) => `usual ${nth}`),
];

/** SQL for a tenant's `tags` and `tag_hashes`. `nth` is an SQL expression for its 1-based index. */
const tagsSql = (nth: string): string =>
  `(select array_agg(tags order by id) from tenants)[${nth}], array[(select array_agg(tag_hashes[1] order by id) from tenants)[${nth}]]`;

const TENANT_INDEX_SQL = "case when n % 9 = 0 then 3 else 4 + n / 9 % 1000 end";

/** Enqueues one job per tenant to compute its tag hashes, and saves them in the table `tenants`. */
async function writeTenants(client: pg.Client): Promise<void> {
  const note = defineJob({ payload: z.string(), tags: (tenant) => ({ tenant }) });
  const items = TENANTS.map((payload) => ({ name: "note" as const, payload }));
  await drizzle(client).transaction((tx) => createQueue({ jobs: { note } }).enqueueMany(tx, items));
  await client.query(`create temporary table tenants as select id, tags, tag_hashes from queue_jobs;
    truncate queue_jobs restart identity`);
}

/** A job name that only the five oldest failed jobs have. */
export const RARE_NAME = "refund";

const RARE_JOBS_SQL = `
  insert into queue_jobs (queue, name, payload, status, outcome, finished_at, last_error, tags, tag_hashes)
  select 'billing', '${RARE_NAME}', ${PAYLOAD_SQL}, 'failed', 'failed', now() - interval '8 days', 'Error: The card has expired',
    ${tagsSql("case when n <= 3 then 1 else 2 end")}
  from generate_series(1, 5) as n`;

/** Every other finished job has a key, and half of the keys belong to one of 1,000 tenants. */
const KEY_SQL = `case nth % 4 when 0 then 'INV-' || nth when 1 then 'tenant:"usual ' || n / 9 % 1000 || '":INV-' || nth end`;

/** The processed keys of the done jobs, and of two pruned jobs. */
const PROCESSED_KEYS_SQL = `
  insert into queue_processed_keys (job_id, name, idempotency_key, processed_at)
  select id, name, idempotency_key, finished_at from queue_jobs where idempotency_key is not null and outcome = 'done'
  union all
  values (999999998, 'invoice', 'INV-pruned', now() - interval '30 days'),
    (999999999, 'invoice', 'tenant:"usual 1":INV-scoped', now() - interval '30 days')`;

/** Inserts a week of finished jobs. Failed jobs are spread evenly, so few share a heap page. */
const finishedJobsSql = (count: number, failed: number): string => `
  insert into queue_jobs (queue, name, payload, attempts, created_at, available_at, started_at, finished_at, status, outcome, last_error, error_history, idempotency_key, tags, tag_hashes)
  select ${QUEUE_SQL}, ${NAME_SQL}, ${PAYLOAD_SQL}, 1, at, at, at, at, status, status,
    case when status = 'failed' then ${ERROR_SQL} end,
    case when status = 'failed' then jsonb_build_array(jsonb_build_object('attempt', 1, 'at', at, 'name', 'Error', 'message', ${ERROR_SQL})) end,
    ${KEY_SQL},
    ${tagsSql("tenant")}
  from (
    select n, nth, case when nth <= ${count} / 9 then 2 else ${TENANT_INDEX_SQL} end as tenant, now() - (${count} - nth) * (interval '168 hours' / ${count}) as at,
      case when nth * ${failed} % ${count} < ${failed} then 'failed' when nth % 997 = 0 then 'cancelled' else 'done' end as status
    from (select generate_series(1, ${count}::bigint) as nth) as series, lateral (select hashint8(nth) & 16777215 as n) as hashed
    offset 0
  ) as job`;

/**
 * Inserts unfinished jobs: the first 100 are running, the last 10 % are delayed, and the last 1,000
 * share 100 ordering keys.
 */
const unfinishedJobsSql = (count: number): string => `
  insert into queue_jobs (queue, name, payload, available_at, status, attempts, started_at, lease_until, locked_by, ordering_key, blockers, tags, tag_hashes)
  select ${QUEUE_SQL}, ${NAME_SQL}, ${PAYLOAD_SQL}, now() + (n::float8 / ${count} - 0.9) * interval '1 hour',
    case when runs then 'running' else 'queued' end, runs::int, case when runs then now() end,
    case when runs then now() + interval '1 day' end, case when runs then 'worker-1:7:5f3a9c01d2e4' end,
    case when n > ${count} - 1000 then 'account ' || n % 100 end, (n > ${count} - 900 and not runs)::int,
    ${tagsSql(TENANT_INDEX_SQL)}
  from (select n, n <= 100 as runs from generate_series(1, ${count}) as n) as job`;

/** SQL for a bell-shaped duration histogram centred on the bucket `middle`. */
const histogramSql = (middle: string): string =>
  `array(select (done / 10 * exp((bucket - (${middle})) ^ 2 / -30))::int from generate_series(0, 70) as bucket)`;

/**
 * Inserts a full history of minute, hour and day statistics, and marks the rollup as up to date.
 */
const ACTIVITY_SQL = `
  insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  select minutes, date_bin(minutes * interval '1 minute', now(), 'epoch') - ago * minutes * interval '1 minute', ${QUEUE_SQL}, ${NAME_SQL},
    done, done * (ago % 3) / 100, done * (ago % 5) / 50, ${histogramSql("25 + 6 * sin(ago / 5.0 + n)")}, ${histogramSql("25 + n + ago % 2")}
  from (values (1, 75), (60, 25), (1440, 8)) as kept(minutes, slices), generate_series(0, slices - 1) as ago, generate_series(1, 20) as n,
    lateral (select minutes * (45 + 20 * sin(ago / 4.0 + n)) as done) as ran
  union all
  select 0, 'epoch', '', '', date_part('epoch', now()) / 60, 0, 0, '{}', '{}'`;

const LARGE_INDEXES =
  "queue_jobs_outcome_idx, queue_jobs_tags_idx, queue_jobs_name_key_unique, queue_processed_keys_name_key_unique, queue_processed_keys_job_idx";

/**
 * Simulates a busy week: inserts `rows` jobs, of which 10 % are unfinished and `failed` have
 * failed.
 *
 * For speed, the large tables are unlogged, which does not affect reads, and their large indexes
 * are built afterwards.
 */
export async function fillTables(client: pg.Client, rows: number, failed: number): Promise<void> {
  const unfinished = Math.round(rows / 10);
  const indexes = await client.query(
    `select pg_get_indexdef(unnest('{${LARGE_INDEXES}}'::regclass[])) as text`,
  );
  await writeTenants(client);
  for (const statement of [
    "set maintenance_work_mem = '1GB'",
    queueExtrasSql(),
    "alter table queue_jobs set unlogged, set (autovacuum_enabled = off), drop constraint queue_jobs_pkey",
    "alter table queue_processed_keys set unlogged",
    `drop index ${LARGE_INDEXES}`,
    RARE_JOBS_SQL,
    finishedJobsSql(rows - unfinished - 5, failed - 5),
    unfinishedJobsSql(unfinished),
    PROCESSED_KEYS_SQL,
    ACTIVITY_SQL,
    "alter table queue_jobs add primary key (id)",
    ...indexes.rows.map(({ text }) => String(text)),
    "vacuum analyze",
    "checkpoint",
  ])
    await client.query(statement);
}
