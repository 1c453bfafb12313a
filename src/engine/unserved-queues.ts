/**
 * Warns of jobs that a worker has a handler for, in a queue that nobody serves. They are left over
 * when a definition's `queue` changes.
 *
 * The worker does not run them: an enqueue may have chosen that queue for a dedicated worker, which
 * may be down or not registered.
 */
import { monotonicMs } from "../base/time.js";
import type { Executor } from "../db/executor.js";
import { pgTextArray, statement } from "../db/statements/statement.js";
import { WORKER_IS_ALIVE } from "../enqueue/wake.js";
import { hasLiveLease, isReady, READY_PAIRS_CTE } from "../row/states.js";
import type { WorkerContext } from "./context.js";

const CHECK_INTERVAL_MS = 120_000;

/** Jobs that nobody claims end up at the front of their queue, so only that is read. */
const FIND_UNSERVED_JOBS = statement(
  "find_unserved_jobs",
  `
  with recursive ${READY_PAIRS_CTE}
  select pair.queue, job.name
  from pair cross join lateral (
    select name, lease_until from {jobs}
    where queue = pair.queue and priority = pair.priority and ${isReady()}
    order by available_at, id limit 100
  ) as job
  where pair.queue <> all($queues::text::text[]) and job.name = any($names::text::text[])
  group by pair.queue, job.name
  having bool_or(${hasLiveLease("job.")}) is not true
    and not exists (select from {workers} where ${WORKER_IS_ALIVE} and pair.queue = any(queues) and job.name = any(names))`,
);

/**
 * Creates a check that warns once per queue and job name. It must be repeated, because in a rolling
 * deploy, old processes serve and fill the old queue until after this worker has started.
 */
export function watchUnservedQueues(
  connection: Executor,
  context: WorkerContext,
): () => Promise<void> {
  const { tables, jobs, names, settings, workerId, isSingleVersion, emit } = context;
  const values = { queues: pgTextArray(settings.queues), names: pgTextArray(names) };
  const reported = new Set<string>();
  let nextCheckMs = 0;
  return async () => {
    if (isSingleVersion || monotonicMs() < nextCheckMs) return;
    nextCheckMs = monotonicMs() + CHECK_INTERVAL_MS;
    for (const row of await connection.run(FIND_UNSERVED_JOBS(tables, values))) {
      const [queue, jobName] = [String(row["queue"]), String(row["name"])];
      const key = `${queue}\0${jobName}`;
      // The job's own queue can only have been left out of `queues` on purpose.
      if (queue === jobs[jobName]?.queue || reported.has(key)) continue;
      reported.add(key);
      const advice = `"${jobName}" jobs are waiting in queue "${queue}", which no registered worker serves for them. To run them here, set queues: ${JSON.stringify([...settings.queues, queue])}. Ignore this if a drain or a worker behind a pooler runs them.`;
      emit?.({ type: "queue.unserved", workerId, queue, jobName, advice });
    }
  };
}
