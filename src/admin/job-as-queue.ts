/** Points out that a job's name was given where its queue was expected. */
import { isObject } from "../base/options.js";
import { drizzleExecutor, isTransaction, type PgExecutor } from "../db/executor.js";
import { statement } from "../db/statements/statement.js";
import type { AdminQueueConfig as App } from "../feature-admin/arguments.js";
import { hasOutcome, isFinished, isReady, READY_PAIRS_CTE } from "../row/states.js";

const FIND_QUEUE_OF_JOB = statement(
  "find_queue_of_job",
  `with recursive ${READY_PAIRS_CTE} select coalesce($defined::text,
    (select pair.queue from pair cross join lateral (
      select name from {jobs} where queue = pair.queue and priority = pair.priority and ${isReady()} order by available_at, id limit 1000
    ) as job where job.name = $name::text limit 1),
    (select job.queue from unnest(array['done ', 'failed ']) as kind cross join lateral (
      select queue from {jobs} where outcome || ' ' || name = kind || $name::text and ${isFinished()} order by finished_at desc limit 1
    ) as job limit 1)) as queue
  where not exists (select from pair where queue = $name::text)
    and not exists (select from {jobs} where queue = $name::text and ${hasOutcome("failed")})
    and not exists (select from {workers} where $name::text = any(queues))`,
);

const isQueue = (app: App, name: string): boolean =>
  Object.values(app.jobs).some((j) => j.queue === name);
const formatHint = (name: string, queue: unknown): string | false =>
  typeof queue === "string" && queue !== name && `"${name}" is a job, in the queue "${queue}".`;

/** Returns a hint if nothing uses this queue, but a job has its name. A hint never fails a call. */
export async function explainJobAsQueue(
  db: PgExecutor,
  app: App,
  name: string,
): Promise<string | false> {
  // A missing grant would abort the caller's transaction.
  if (isQueue(app, name) || isTransaction(db)) return false;
  const find = FIND_QUEUE_OF_JOB(app.tables, { name, defined: app.jobs[name]?.queue ?? null });
  const [found] = await Promise.allSettled([drizzleExecutor(db).run(find)]);
  return found.status === "fulfilled" && formatHint(name, found.value[0]?.["queue"]);
}

const warned = new Set<string>();

/** The items of a result that is a list, or of the lists in its fields. */
export const listItems = (result: unknown): readonly unknown[] =>
  [result, ...Object.values(Object(result))].filter(Array.isArray).flat();

/** Whether an admin call's result shows that the queue exists. A limit can be set on any name. */
function hasMatch(method: string, result: unknown): boolean {
  const listed = listItems(result);
  if (method === "setThrottle") return !listed.includes("idle");
  if (method === "setLimit") return false;
  return result === true || result === "paused" || result === "unchanged" || listed.length > 0;
}

/** Warns once if an admin call named a job as its queue, and matched nothing. */
export function warnOfJobAsQueue(app: App, method: string, target: unknown, call: unknown): void {
  const name = isObject(target) ? target["queue"] : method.endsWith("Queue") && target;
  if (typeof name !== "string" || !app.jobs[name]?.queue || isQueue(app, name)) return;
  const text = `drizzle-queue: ${method}(): ${formatHint(name, app.jobs[name].queue)}`;
  const warn = (): void => {
    if (warned.has(text)) return;
    warned.add(text);
    // oxlint-disable-next-line no-console -- an admin's listeners receive only its actions
    console.warn(text);
  };
  Promise.resolve(call).then(
    (result) => hasMatch(method, result) || warn(),
    // Only these methods refuse a queue that they do not know.
    () => (method === "setLimit" || method === "setThrottle") && warn(),
  );
}
