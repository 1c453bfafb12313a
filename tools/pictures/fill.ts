/**
 * Fills a database by running the demo app. Only the chart history and the times of older jobs
 * are synthetic.
 */
import { setTimeout as sleep } from "node:timers/promises";
import { sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import type { Duration } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { createWorker } from "drizzle-queue/worker";
import { clock, createHandlers, queue, REPORTS, type TargetState, TENANTS } from "./app.js";

type Database = NodePgDatabase<Record<string, unknown>>;

/** The running demo app, ready for screenshots. */
export interface Scene extends AsyncDisposable {
  /** The job id of the report in each state. */
  readonly reports: ReadonlyMap<TargetState, number>;
}

const admin = createAdmin({ queue });
const forTenant = (tenant: string) => ({ context: { tenant } });

/** Runs the demo app until it reaches the state that the screenshots show. */
export async function runDemoApp(db: Database): Promise<Scene> {
  let end = (): void => undefined;
  const handlers = createHandlers(db, new Promise((resolve) => (end = resolve)));
  const start = async () => {
    const worker = createWorker({
      queue,
      db,
      handlers,
      concurrency: 20,
      instrumentation: [],
    });
    await worker.start();
    return worker;
  };
  const reports = new Map<TargetState, number>();
  const run = async (targetStates: readonly TargetState[]): Promise<void> => {
    const chosen = Object.entries(REPORTS).filter(([, targetState]) =>
      targetStates.includes(targetState),
    );
    await Promise.all(
      chosen.map(async ([topic, targetState]) =>
        reports.set(targetState, await runReport(db, topic, targetState)),
      ),
    );
  };

  const earlier = await start();
  await Promise.all([
    run(["done", "failed"]),
    enqueue(db, "send-email", { from: 0, counts: [90, 60, 40, 30] }),
    enqueue(db, "sync-contacts", { from: 0, counts: [14, 12, 10, 8] }),
    enqueue(db, "deliver-webhook", { from: 0, counts: [40, 84, 30, 20, 12, 8] }),
  ]);
  while ((await admin.countJobs(db)).some(({ due, running }) => due + running > 0))
    await sleep(100);
  // Stopping a worker flushes its activity statistics.
  await earlier.stop();
  await db.execute(SYNTHETIC_HISTORY_SQL);
  await db.execute(SPREAD_JOBS_SQL);
  await db.execute(CHART_FAILURES_SQL);
  await db.execute(SUM_DAYS_SQL);
  clock.isPresent = true;

  const scheduler = createScheduler({
    queue,
    db,
    instrumentation: [],
    schedules: {
      "weekly digest": {
        job: "send-email",
        cron: "0 8 * * MON",
        payload: { n: 0 },
        ...forTenant("acme"),
      },
      "nightly billing": { job: "nightly-billing", cron: "0 2 * * *", payload: { plans: "all" } },
      "nightly sync": {
        job: "sync-contacts",
        cron: "30 2 * * *",
        payload: { n: 0 },
        ...forTenant("acme"),
      },
    },
  });
  await scheduler.start();
  const running = [scheduler, await start(), await start()];
  await admin.setLimit(db, { queue: "sync", limitKey: "acme" }, { running: 5 });
  await enqueue(db, "sync-contacts", { from: 1_000, counts: [240, 31, 12] });
  await enqueue(db, "send-email", { from: 300, counts: [12, 9, 4], delay: { hours: 1 } });
  await enqueue(db, "deliver-webhook", { from: 500, counts: [3, 11, 2] });
  await queue.enqueueNow(db, "nightly-billing", { plans: "all" });
  await run(["waiting", "running"]);
  return {
    reports,
    async [Symbol.asyncDispose]() {
      end();
      await Promise.all(running.map((each) => each.stop()));
    },
  };
}

/** Enqueues `counts[i]` jobs for tenant `i`, round robin. */
async function enqueue(
  db: Database,
  name: "send-email" | "sync-contacts" | "deliver-webhook",
  { from, counts, delay }: { from: number; counts: readonly number[]; delay?: Duration },
): Promise<void> {
  let n = from;
  for (let round = 0; round < Math.max(...counts); round++)
    for (const tenant of TENANTS.filter((_, nth) => round < (counts[nth] ?? 0))) {
      const event = round % 3 ? "report.published" : "invoice.paid";
      const webhook = { event, url: `https://${tenant}.example/hooks` };
      const payload = { n: n++, ...(name === "deliver-webhook" && webhook) };
      await queue.enqueueNow(db, name as "send-email", payload, { ...forTenant(tenant), delay });
    }
}

async function runReport(db: Database, topic: string, targetState: TargetState): Promise<number> {
  const tenant = forTenant(targetState === "failed" ? "globex" : "acme");
  const { id } = await queue.enqueueNow(db, "write-report", { topic }, tenant);
  const until = async (state: string): Promise<void> => {
    for (let tries = 0; tries < 600; tries++, await sleep(100)) {
      const job = await admin.getJob(db, id);
      if (job?.status === state || job?.waitsFor === state) return;
    }
    throw new Error(`The report "${topic}" did not reach the state "${state}".`);
  };
  await until("message");
  if (targetState === "waiting") return id;
  await db.execute(backdateJobSql(id));
  await db.transaction((tx) => queue.send(tx, "approved", topic, { by: "Grace" }, tenant));
  await until(targetState);
  // Let the running step last long enough to have a visible bar in the timeline.
  if (targetState === "running") await sleep(2_000);
  return id;
}

/** Backdates a job with its steps and children, so that it appears to have waited 19 hours. */
const backdateJobSql = (id: number) => sql`
  with ago as (select interval '19 hours' as by), step as (
    update queue_steps set started_at = started_at - by, ended_at = ended_at - by, job_created_at = job_created_at - by
    from ago where job_id = ${id} returning id
  ), written as (
    update queue_output set job_created_at = job_created_at - by from ago where job_id = ${id}
  ), child as (
    update queue_jobs set created_at = created_at - by, started_at = started_at - by, finished_at = finished_at - by
    from ago where parent_id in (select id from step)
  )
  update queue_jobs set created_at = created_at - by from ago where id = ${id}`;

/** Spreads the finished webhooks over the five hours of globex's outage, and emails over 20. */
const SPREAD_JOBS_SQL = sql`
  update queue_jobs as job set created_at = created_at - by, available_at = available_at - by, started_at = started_at - by, finished_at = finished_at - by,
    error_history = (
      select jsonb_agg(entry || jsonb_build_object('at', (entry ->> 'at')::timestamptz - by, 'startedAt', (entry ->> 'startedAt')::timestamptz - by))
      from jsonb_array_elements(error_history) as entry
    )
  from (
    select id, cume_dist() over (partition by name, tags -> 'tenant' order by id desc) * case queue when 'mail' then interval '20 hours' else interval '5 hours' end as by
    from queue_jobs where queue in ('mail', 'webhooks') and finished_at is not null
  ) as ago where job.id = ago.id`;

const SUM_DAYS_SQL = sql`
  insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  select 1440, date_bin('1 day', begins_at, 'epoch'), queue, name, sum(done), sum(failed), sum(retried), max(waited), max(took)
  from queue_activity where minutes = 60 group by 2, queue, name`;

/** Makes the charts agree with the failed jobs. */
const CHART_FAILURES_SQL = sql`
  update queue_activity as slice set (failed, retried) = (
    select count(*), case when slice.queue = 'webhooks' then count(*) * 2 else slice.retried end from queue_jobs
    where status = 'failed' and name = slice.name and date_bin(minutes * interval '1 minute', finished_at, 'epoch') = begins_at
  ) where queue in ('mail', 'webhooks')`;

/**
 * Generates a week of chart history from the real counts, with a sine wave and noise. Charts add
 * the minutes to the hours, so the two must not overlap.
 */
const SYNTHETIC_HISTORY_SQL = sql`
  with ran as (delete from queue_activity where minutes = 1 returning *),
  total as (
    select distinct on (queue, name) queue, name, waited, took,
      sum(done) over job as done, sum(failed) over job as failed, sum(retried) over job as retried
    from ran window job as (partition by queue, name) order by queue, name, ran.done desc
  )
  insert into queue_activity (minutes, begins_at, queue, name, done, failed, retried, waited, took)
  select minutes, date_bin(minutes * interval '1 minute', now(), 'epoch') - ago * minutes * interval '1 minute', queue, name,
    floor(done / 20.0 * minutes * load * (0.85 + noise * 0.3) + noise), 0, floor(least(retried, 3) / 60.0 * minutes * load * noise),
    array_fill(0, array[(load * 3 + noise)::int]) || waited, array_fill(0, array[(noise * 2)::int]) || took
  from total, (values (1, 1, 60 + date_part('minute', now() at time zone 'UTC')::int), (60, 2, 168)) as period(minutes, latest, slices), generate_series(latest, slices) as ago,
    lateral (select 1 + 0.4 * sin(ago * 0.26 + length(name)) as load, abs(hashtext(name || ago) % 100) / 100.0 as noise) as made_up`;
