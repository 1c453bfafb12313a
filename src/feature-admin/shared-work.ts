/**
 * Finds the jobs that work for a job with `sharedKeys`. They inherit the context of the first tenant
 * to enqueue it, but all tenants rely on them, so that tenant may not change or erase them yet.
 */
import type { Executor } from "../db/executor.js";
import { pgIntArray, pgTextArray, statement } from "../db/statements/statement.js";
import { allJobNames } from "../define/earlier-names.js";
import { isShared, OWNER_FIELDS_SQL, resolveJobOwner } from "../define/job-owner.js";
import { isUnfinished } from "../row/states.js";
import type { AdminQueueConfig } from "./arguments.js";

export type TenantLookupConfig = Pick<
  AdminQueueConfig,
  "tables" | "jobs" | "jobContext" | "callerTenant"
>;

/**
 * Returns each job together with the waiting ancestors whose context it has. `follows` is the name
 * of the job that an unfinished follow-up is about. "limit 1" forces an index lookup per job.
 */
const READ_CONTEXT_SOURCES = statement(
  "read_context_sources",
  `
  with recursive chain (id, source_id) as (
    -- The subquery hides the number of ids. From about 100, JIT would compile this on every call.
    select id, id from unnest((select $ids::text::bigint[])) as requested(id)
    union
    select chain.id, parent.id from chain
    cross join lateral (select parent_id, context from {jobs} where id = source_id and context <> 'null' limit 1) as child
    cross join lateral (select job_id from {steps} where id = child.parent_id and ended_at is null limit 1) as step
    cross join lateral (
      select id from {jobs} where id = step.job_id and context = child.context and ${isUnfinished()} limit 1
    ) as parent
  )
  select chain.id::text as id, follows, case when source_id <> chain.id then evidence end as ancestor
  from chain cross join lateral (
    select json_build_object(${OWNER_FIELDS_SQL.jobs})::text as evidence,
      case when name = any($follow_ups::text::text[]) and context <> 'null' and ${isUnfinished()} then payload ->> 'name' end as follows
    from {jobs} where id = source_id limit 1
  ) as source
  where source_id <> chain.id or follows is not null`,
);

/** Returns those of the jobs that are an unfinished shared job's descendants, or its follow-ups. */
export async function findSharedWork(
  executor: Executor,
  queue: TenantLookupConfig,
  ids: readonly number[],
): Promise<ReadonlySet<number>> {
  const { jobs, tables } = queue;
  const shared = Object.values(jobs).filter(({ sharedKeys }) => sharedKeys);
  const isUnknownApp = Object.keys(jobs).length === 0;
  if (ids.length === 0 || !(isUnknownApp || (queue.jobContext?.tenant && shared.length > 0)))
    return new Set();
  const followUps = shared
    .flatMap(({ whenFailed, whenCancelled }) => [whenFailed, whenCancelled])
    .flatMap((name) => (typeof name === "string" ? allJobNames(jobs, name) : []));
  const values = { ids: pgIntArray(ids), follow_ups: pgTextArray(followUps) };
  const rows = await executor.run(READ_CONTEXT_SOURCES(tables, values));
  const found = rows.filter(({ follows, ancestor }) => {
    if (isShared(jobs, follows as string | null)) return true;
    if (typeof ancestor !== "string") return false;
    const evidence = JSON.parse(ancestor);
    const owner = resolveJobOwner(queue, evidence);
    // Without definitions, as in the CLI, any ancestor of an unknown tenant may be shared.
    return isUnknownApp ? owner === undefined : owner === null && isShared(jobs, evidence.name);
  });
  return new Set(found.map(({ id }) => Number(id)));
}

/** Removes the jobs that {@link findSharedWork} finds. */
export async function omitSharedWork(
  executor: Executor,
  queue: TenantLookupConfig,
  ids: readonly number[],
): Promise<readonly number[]> {
  const sharedWork = await findSharedWork(executor, queue, ids);
  return ids.filter((id) => !sharedWork.has(id));
}
