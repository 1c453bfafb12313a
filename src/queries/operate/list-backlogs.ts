import type { Executor } from "../../drizzle/executor.js";
import { isBlocked, isReady } from "../../row/states.js";
import type { TableNames } from "../../tables/table-names.js";
import { PAYLOAD_BYTES, queuedJobs } from "../queued-jobs.js";
import { template } from "../template.js";
import { withoutJit } from "./without-jit.js";

/** What waits in a queue. */
export interface Backlog {
  readonly queue: string;
  /** Queued jobs, due or not. */
  readonly jobs: number;
  /** What their payloads take in the table. */
  readonly bytes: number;
  /** How long ago the oldest of them was enqueued, in milliseconds. */
  readonly oldestAgeMs: number;
  /** Whether counting stopped at the limit, so that all three may be higher. */
  readonly isAtLeast: boolean;
}

/** Finds each queue by an index lookup. Grouping would read the whole table. */
function queuesIn(part: string, isInIndex: string): string {
  const first = (condition: string): string =>
    `(select queue from {jobs} where ${isInIndex} ${condition} order by queue limit 1)`;
  return `${part} as (
    ${first("")} union all
    select next.queue from ${part} cross join lateral ${first(`and queue > ${part}.queue`)} as next
  )`;
}

const text = `
  with recursive ${queuesIn("free", isReady())}, ${queuesIn("blocked", isBlocked())}
  select json_build_object('queue', queue, 'jobs', jobs, 'bytes', bytes, 'isAtLeast', jobs >= $limit::int,
    'oldestAgeMs', greatest(round((date_part('epoch', statement_timestamp()) - date_part('epoch', oldest_at)) * 1000), 0))::text as backlog
  from (select queue from free union select queue from blocked) as named cross join lateral (
    select count(*) as jobs, sum(size) as bytes, min(created_at) filter (where isfinite(created_at)) as oldest_at
    from (${queuedJobs("named.queue", `created_at, ${PAYLOAD_BYTES} as size`, "$limit::int")}) as queued
  ) as found
  where jobs > 0 order by queue`;

/** Measures the backlog of each queue that has one, up to `limit` jobs of each. Locks nothing. */
export function listBacklogs(
  tables: TableNames,
): (executor: Executor, limit: number) => Promise<readonly Backlog[]> {
  const prepared = template("list_backlogs", withoutJit(text, "backlog"), tables);
  return async (executor, limit) => {
    const rows = await executor.run(prepared.bind({ limit }));
    return rows.map((row): Backlog => JSON.parse(String(row["backlog"])));
  };
}
