import type { Executor, Row } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { PAUSED } from "../claim/claim-request.js";
import { template } from "../template.js";
import { childIds } from "./child-ids.js";
import { stepsInUse } from "./steps-in-use.js";

const text = `
  select id, name, status, count(*) over () as total from {jobs} as job
  where finished_at is null and status = 'queued'
    and queue in (select unnest($queues::text::text[])) and name in (select unnest($names::text::text[]))
    and queue not in (${PAUSED})
    and id in (
      select job_id from {steps} as step where ended_at is null and (
        (message is not null and exists (
          select from {messages} as sent
          where delivered_at is null and sent.name = step.message and sent.key = step.key
        ))
        or (children is not null and not exists (
          select from unnest(${childIds("step")}) as listed(id)
          join {jobs} as open on open.id = listed.id and open.finished_at is null
        ))
      )
    )
  order by priority, id limit $limit::int`;

/** Which jobs to look at, as array literals, and how many to name. */
export interface WaitsOverRequest {
  readonly queues: string;
  readonly names: string;
  readonly limit: number;
}

/**
 * Finds the jobs that a worker is about to wake: what they wait for has come. For tests: it reads
 * all open waits. Locks nothing.
 */
export function findWaitsOver(
  tables: TableNames,
): (executor: Executor, of: WaitsOverRequest) => Promise<readonly Row[]> {
  const inUse = stepsInUse(tables);
  const prepared = template("find_waits_over", text, tables);
  return async (executor, of) =>
    // Without steps, these jobs were put off to a time that looks like step time.
    (await inUse(executor)) ? executor.run(prepared.bind({ ...of })) : [];
}
