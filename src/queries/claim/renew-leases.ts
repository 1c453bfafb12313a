import type { Executor } from "../../drizzle/executor.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import type { TableNames } from "../../tables/table-names.js";
import { type Attempt, fenceOf } from "../fence.js";
import { integerList } from "../list-literals.js";
import { template } from "../template.js";

/**
 * Invariant: only the worker that passes the fence renews a lease, and only while the lease has not run out.
 *
 * A renewal does not wait for a locked row, which mostly the job's own `commit` holds. It answers "busy", and is tried again.
 */

/** A lease to renew. */
export interface LeaseToRenew extends Attempt {
  readonly leaseMs: number;
}

/**
 * - `busy`: the row is locked. Try again.
 * - `lost`: the lease has run out, the job has ended, or another worker has the job.
 * - `cancelled`: the lease is renewed, but somebody has asked to cancel the job.
 */
export type RenewAnswer = "busy" | "lost" | "cancelled";

const text = `
  -- Read once: as a parameter the text would be parsed again for each row, 53 s for 10,000 of them.
  with list as materialized (select $ids::text::bigint[] as ids, $lease_ms::text::bigint[] as lease_ms),
  lease as materialized (
    select item.id, item.version, item.claimed_us, job.id as job_id
    from unnest($ids::text::bigint[], $versions::text::int[], $claimed_us::text::float8[]) as item(id, version, claimed_us)
    left join lateral (
      select id from {jobs}
      where id = item.id and ${fenceOf("item.version", "item.claimed_us")} and ${hasStatus("running")}
        and ${hasLiveLease()}
      for no key update skip locked
    ) as job on true
  ),
  renewed as (
    update {jobs} as job
    set lease_until = statement_timestamp() + interval '1 millisecond'
      * ((select lease_ms from list))[array_position((select ids from list), job.id)]
    where id = any(array(select job_id from lease where job_id is not null))
    returning id, cancel_requested_at
  )
  select id, 'cancelled' as answer from renewed where cancel_requested_at is not null
  union all
  -- A scalar subquery with a limit: "exists" may be planned as a hash of the whole table.
  select lease.id, coalesce((
    select 'busy' from {jobs} as job
    where job.id = lease.id and ${fenceOf("lease.version", "lease.claimed_us")} and ${hasStatus("running", "job.")}
      and ${hasLiveLease("job.")}
    limit 1
  ), 'lost')
  from lease where job_id is null`;

/** Renews leases in one statement. The answer names only the jobs whose leases were not simply renewed. */
export function renewLeases(
  tables: TableNames,
): (
  executor: Executor,
  leases: readonly LeaseToRenew[],
) => Promise<ReadonlyMap<number, RenewAnswer>> {
  const prepared = template("renew", text, tables);
  return async (executor, leases) => {
    const rows = await executor.run(
      prepared.bind({
        ids: integerList(leases.map((lease) => lease.id)),
        versions: integerList(leases.map((lease) => lease.leaseVersion)),
        claimed_us: integerList(leases.map((lease) => lease.claimedUs)),
        lease_ms: integerList(leases.map((lease) => Math.ceil(lease.leaseMs))),
      }),
    );
    return new Map(rows.map((row) => [Number(row["id"]), row["answer"] as RenewAnswer]));
  };
}
