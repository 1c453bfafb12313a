/** Runs one report into each state. Only the length of their wait for approval is synthetic. */
import { setTimeout as sleep } from "node:timers/promises";
import { sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { createHandlers, queue, REPORTS, type TargetState } from "./app.js";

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
  const worker = createWorker({ queue, db, handlers, concurrency: 30, instrumentation: [] });
  await worker.start();
  const reports = await Promise.all(
    Object.entries(REPORTS).map(
      async ([topic, targetState]) =>
        [targetState, await runReport(db, topic, targetState)] as const,
    ),
  );
  return {
    reports: new Map(reports),
    async [Symbol.asyncDispose]() {
      end();
      await worker.stop();
    },
  };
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
