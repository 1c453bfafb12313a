/**
 * A week of finished jobs, written with SQL because a worker would need hours for millions. The
 * rows depend only on their number, the seed and the current time.
 */
import { tagColumns } from "../../src/row/insert.js";
import { LARGE_TENANTS, queue } from "./app.js";
import type { ShopDatabase } from "./database.js";

const textArray = (words: readonly string[]): string => `('{${words.join(",")}}'::text[])`;

const FIRST_NAMES = textArray("Ada Ben Cleo Dev Eva Finn Gus Hana Ivo Jo Kai Lena Max".split(" "));
const LAST_NAMES = textArray(
  "King Lee Meyer Novak Olsen Park Quinn Rossi Silva Tan Ueda".split(" "),
);

/** SQL for one of 143 names. Any 143 consecutive numbers give different ones. */
const personSql = (n: string): string =>
  `${FIRST_NAMES}[1 + ${n} % 13] || ' ' || ${LAST_NAMES}[1 + ${n} % 11]`;

/** SQL for a number from 0 to 1. Unlike `random()`, a hash does not depend on the query's plan. */
const drawSql = (n: string, stream: number): string =>
  `((hashint4extended(${n}, $2::int8 * 8 + ${stream}) & 1048575) / 1048576::float8)`;

const TENANT_SQL = `coalesce(${textArray(LARGE_TENANTS)}[1 + floor(${drawSql("order_id", 0)} * 9)::int], 'shop-' || order_id % 200)`;

/** What differs between the jobs. `fault` is a key of {@link FAULTS_SQL}, or null for a done job. */
const PLAN_TABLE_SQL = `
  create temp table plan (at timestamptz, name text, tenant text, order_id int, email text, fault text, luck float8)`;

/**
 * Ten jobs for each order, of which about 1% fail. There are more by day than by night, and the
 * tenants' webhooks were unreachable for an hour six days ago.
 */
const ORDINARY_JOBS_SQL = `
  insert into plan
  select at, name, ${TENANT_SQL}, order_id, 'user' || order_id % 9000 || '@example.com',
    case
      when name = 'chargeCard' and risk < 0.05 then 'declined'
      when name = 'sendReceipt' and risk < 0.02 then 'bounced'
      when name = 'deliverWebhook' and now() - at between '143 hours' and '144 hours' then 'unreachable'
      when name = 'deliverWebhook' and risk < 0.004 then 'timeout'
      when name = 'refundOrder' and risk < 0.02 then 'no order'
      when name = 'buildReport' and risk < 0.01 then 'invalid'
      when name = 'resizeImage' and risk < 0.005 then 'no file'
    end, ${drawSql("n", 3)}
  from generate_series(1, $1::int) as n,
    lateral (select 10000 + n / 10 as order_id, ${drawSql("n", 1)} as pick, ${drawSql("n", 2)} as risk, 7 * (1 - n::float8 / $1::int) as days offset 0) as drawn,
    lateral (select now() - interval '20 seconds' - interval '24 hours' * (days - 0.07 * sin(2 * pi() * days)) as at,
      coalesce(
        ('{chargeCard,sendReceipt,deliverWebhook,deliverWebhook,bookLedger,syncCrm,resizeImage,sendNewsletter}'::text[])[1 + n % 10],
        case when pick < 0.25 then 'sendWelcome' when pick < 0.5 then 'sendDigest' when pick < 0.6 then 'buildReport' when pick < 0.7 then 'refundOrder'
          when pick < 0.72 then 'exportCsv' when pick < 0.8 then 'billAccount' else 'sendNewsletter' end
      ) as name offset 0) as job`;

/** The same at every size: `count` jobs with consecutive orders, between two times in the past. */
const STORIES = [
  // A support case: the customer was charged, but her receipt bounced.
  { name: "chargeCard", count: 1, from: "72:00", order: 8_812, tenant: "acme" },
  { name: "deliverWebhook", count: 1, from: "71:59", order: 8_812, tenant: "acme" },
  { name: "sendReceipt", count: 1, from: "71:58", order: 8_812, tenant: "acme", fault: "bounced" },
  // The largest recent cause hides behind 116 newer errors, which differ in a person's name.
  { name: "sendReceipt", count: 328, from: "3:00", to: "2:20", order: 1_000, fault: "deploy" },
  { name: "syncCrm", count: 116, from: "2:00", to: "0:10", order: 2_000, fault: "no email" },
  // Two statuses are two causes, but an order's number that looks like a status is not one.
  { name: "deliverWebhook", count: 40, from: "5:00", to: "0:30", order: 3_000, fault: "410" },
  { name: "deliverWebhook", count: 5, from: "0:25", to: "0:05", order: 4_000, fault: "503" },
  { name: "refundOrder", count: 3, from: "9:00", to: "6:00", order: 403, fault: "no order" },
];

const STORY_JOBS_SQL = `
  insert into plan
  select now() - ("from" - ("from" - coalesce("to", "from")) * n / count), name, coalesce(story.tenant, ${TENANT_SQL}), order_id,
    case order_id when 8812 then 'pat@example.com' else 'user' || order_id || '@example.com' end, fault, ${drawSql("order_id", 3)}
  from jsonb_to_recordset($1::jsonb) as story(name text, count int, "from" interval, "to" interval, "order" int, tenant text, fault text),
    generate_series(0, count - 1) as n, lateral (select "order" + n as order_id) as job`;

const NIGHTS = 7;

const NIGHTLY_JOBS_SQL = `
  insert into plan (at, name, luck)
  select date_bin('24 hours', now() - interval '1 minute', '2000-01-01 02:30Z') - ago * interval '24 hours', 'nightlyBilling', ago / 10.0
  from generate_series(0, ${NIGHTS - 1}) as ago`;

/** What a scheduler stores when it enqueues the last of them. The shop's worker adds the pattern. */
const NIGHTLY_SCHEDULE_SQL = `
  insert into queue_schedules (name, last_due_at, next_due_at, last_job_id)
  select 'billing', max(at), max(at) + interval '24 hours', (select max(id) from queue_jobs where name = 'nightlyBilling')
  from plan where name = 'nightlyBilling'`;

/** The error of each fault. `{order}`, `{email}` and `{person}` stand for the job's values. */
const FAULTS_SQL = `(values
  ('declined', 1, 'FailJob', null, 'Your card was declined.'),
  ('bounced', 2, 'Error', 'EENVELOPE', 'Can''t send mail - all recipients were rejected: 550 5.1.1 <{email}>: Recipient address rejected'),
  ('deploy', 2, 'TypeError', null, 'Cannot read properties of undefined (reading ''currency'')'),
  ('no email', 1, 'FailJob', null, 'Contact {person} has no email address'),
  ('unreachable', 6, 'Error', 'EAI_AGAIN', 'getaddrinfo EAI_AGAIN hooks.example.com'),
  ('timeout', 6, 'TimeoutError', null, 'The operation was aborted due to timeout'),
  ('410', 6, 'Error', null, 'Webhook failed: 410'),
  ('503', 6, 'Error', null, 'Webhook failed: 503'),
  ('no order', 1, 'FailJob', null, 'No such order: {order}'),
  ('invalid', 2, 'ZodError', null, 'total: Invalid input: expected number, received string'),
  ('no file', 2, 'Error', 'ENOENT', 'no such file or directory, open ''uploads/img{order}.png''')
) as error(fault, attempts, class, code, template)`;

const PAYLOAD_SQL = `case name
  when 'chargeCard' then jsonb_build_object('orderId', order_id, 'cents', cents, 'customer', jsonb_build_object('email', email))
  when 'sendReceipt' then jsonb_build_object('orderId', order_id, 'to', email, 'totalCents', cents)
  when 'deliverWebhook' then jsonb_build_object('path', '/hooks/' || case when fault in ('410', '503') then fault else 'ok' end,
    'event', case when luck < 0.5 then 'order.paid' else 'order.shipped' end, 'data', jsonb_build_object('reference', 'ORD-' || order_id))
  when 'bookLedger' then jsonb_build_object('account', account, 'cents', cents)
  when 'syncCrm' then jsonb_build_object('contact', jsonb_build_object('name', person, 'email', case when fault is null then email else '' end))
  when 'resizeImage' then jsonb_build_object('file', 'img' || order_id || '.png')
  when 'sendNewsletter' then jsonb_build_object('campaign', 'winter', 'to', email)
  when 'sendWelcome' then jsonb_build_object('userId', order_id % 9000, 'email', email)
  when 'sendDigest' then jsonb_build_object('userId', order_id % 9000)
  when 'buildReport' then '{"kind": "sales"}'
  when 'refundOrder' then jsonb_build_object('orderId', order_id)
  when 'exportCsv' then '{"rows": 9}'
  when 'billAccount' then jsonb_build_object('account', 'acct-' || order_id % 5)
  when 'nightlyBilling' then jsonb_build_object('day', (at at time zone 'UTC')::date)
end`;

/** The run time in milliseconds. Reports have become four times slower in the last three days. */
const TOOK_MS_SQL = `(0.6 + luck) * case name
  when 'buildReport' then 1000 * greatest(1, 4 - date_part('epoch', now() - at) / 86400)
  when 'exportCsv' then 9000 when 'syncCrm' then 1500 when 'chargeCard' then 300 else 70
end`;

const TAGS = tagColumns("jsonb_build_object('tenant', tenant)");

/** Expands the plan to jobs. Ids ascend with time, as they do in a real table. */
const INSERT_JOBS_SQL = `
  with tagged as materialized (
    select tenant, ${TAGS.tags} as tags, ${TAGS.tag_hashes} as tag_hashes, 'tenant:"' || tenant || '":' as scope
    from plan where tenant is not null group by tenant
  )
  insert into queue_jobs (queue, name, payload, priority, created_at, available_at, started_at, finished_at, status, outcome, attempts, max_attempts,
    lease_version, idempotency_key, ordering_key, fair_key, context, tags, tag_hashes, result, last_error, error_history)
  select queue, name, ${PAYLOAD_SQL}, priority, at, at, started_at, finished_at, outcome, outcome, coalesce(attempts, 1), max_attempts, coalesce(attempts, 1),
    scope || case name when 'sendReceipt' then 'receipt-' when 'chargeCard' then 'charge-' end || order_id,
    case name when 'bookLedger' then scope || account end, case queue when 'webhooks' then tenant end, tags, tags, tag_hashes,
    case when name = 'chargeCard' and fault is null then jsonb_build_object('chargeId', 'ch_' || order_id) end,
    coalesce(code, class) || ': ' || message,
    case when fault is not null then (
      select jsonb_agg(jsonb_build_object('attempt', attempt, 'startedAt', started_at, 'at', finished_at, 'worker', 'web-1:4711:c375cd172d80',
        'name', class, 'code', code, 'message', message, 'stack', class || ': ' || message || E'\\n    at ' || name || ' (/app/src/handlers.ts:45:48)'))
      from generate_series(1, attempts) as attempt
    ) end
  from plan
    join jsonb_to_recordset($1::jsonb) as definition(name text, queue text, priority int, max_attempts int) using (name)
    left join tagged using (tenant)
    left join ${FAULTS_SQL} using (fault),
    lateral (select 1000 + order_id * 37 % 9000 as cents, 'acct-' || order_id % 50 as account, ${personSql("order_id")} as person,
      case when fault is null then 'done' else 'failed' end as outcome, at + (5 + 200 * luck ^ 2) * interval '1 ms' as started_at) as job,
    lateral (select started_at + ${TOOK_MS_SQL} * interval '1 ms' as finished_at,
      replace(replace(replace(template, '{order}', order_id::text), '{email}', email), '{person}', person) as message) as ending
  order by at, name`;

const PROCESSED_KEYS_SQL = `
  insert into queue_processed_keys (job_id, processed_at, name, idempotency_key, result)
  select id, finished_at, name, idempotency_key, result from queue_jobs where outcome = 'done' and idempotency_key is not null order by id`;

/** SQL for a duration's bucket, as `getBucketIndex` in src/features/activity/sql.ts computes it. */
const bucketSql = (duration: string): string =>
  `ceil(4 * ln(1000 * date_part('epoch', ${duration})) / ln(2))::int`;

/** SQL that turns the parallel arrays `counts` and `buckets` into a histogram. */
const histogramSql = (buckets: string): string => `array(
  select coalesce(sum(count), 0)::int from generate_series(0, (select max(bucket) from unnest(${buckets}) as bucket)) as bucket
    left join unnest(${buckets}, counts) as tally(bucket, count) using (bucket)
  group by bucket order by bucket)`;

/**
 * The activity that workers would have stored for these jobs. Hours and days end at the watermark,
 * the row with `minutes = 0`, after which charts add the minutes to them.
 */
const ACTIVITY_SQL = `
  with watermark as (select date_bin('5 minutes', now() - interval '3 minutes', 'epoch') as until),
  tally as (
    select minutes, date_bin(minutes * interval '1 minute', finished_at, 'epoch') as begins_at, queue, name,
      ${bucketSql("started_at - available_at")} as waited, ${bucketSql("finished_at - started_at")} as took,
      count(*) as count, count(last_error) as failed, sum(attempts - 1) as retried
    from queue_jobs, watermark, (values (1, 75), (60, 1500), (1440, 11520)) as period(minutes, kept)
    where finished_at > now() - kept * interval '1 minute' and (minutes = 1 or finished_at < until)
    group by 1, 2, 3, 4, 5, 6
  ),
  slice as (
    select minutes, begins_at, queue, name, sum(count - failed) as done, sum(failed) as failed, sum(retried) as retried,
      array_agg(count) as counts, array_agg(waited) as waited, array_agg(took) as took
    from tally group by 1, 2, 3, 4
  )
  insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  select minutes, begins_at, queue, name, done, failed, retried, ${histogramSql("waited")}, ${histogramSql("took")} from slice
  union all
  select 0, 'epoch', '', '', date_part('epoch', until) / 60, 0, 0, '{}', '{}' from watermark`;

/** Writes `jobs` finished jobs into empty tables, with their processed keys and activity. */
export async function writeHistory(db: ShopDatabase, jobs: number, seed: number): Promise<void> {
  const planted = STORIES.reduce((sum, { count }) => sum + count, NIGHTS);
  const definitions = Object.entries(queue.jobs).map(([name, job]) => ({
    name,
    queue: job.queue,
    priority: job.priority,
    max_attempts: job.maxAttempts,
  }));
  const client = await db.$client.connect();
  try {
    // One transaction, so that `now()` stands still.
    await client.query("begin; set local work_mem = '256MB'; set local jit = off");
    await client.query(PLAN_TABLE_SQL);
    await client.query(ORDINARY_JOBS_SQL, [jobs - planted, seed]);
    await client.query(STORY_JOBS_SQL, [JSON.stringify(STORIES), seed]);
    await client.query(`${NIGHTLY_JOBS_SQL}; analyze plan`);
    await client.query(INSERT_JOBS_SQL, [JSON.stringify(definitions)]);
    await client.query(NIGHTLY_SCHEDULE_SQL);
    await client.query(`analyze queue_jobs; ${PROCESSED_KEYS_SQL}; ${ACTIVITY_SQL}; commit`);
  } finally {
    // Closing the connection drops the plan, and rolls back after an error.
    client.release(true);
  }
}
