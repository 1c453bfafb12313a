/**
 * The fence: a WHERE condition that stops a worker from writing to a job that was taken from it.
 *
 * Invariant: a write for an attempt succeeds only while the job's row still has the fencing token
 * of the claim that started the attempt (ADR 0001).
 *
 * The fence does not check whether the lease has expired. A late outcome is accepted on purpose,
 * until another claim takes the job or the job is cancelled.
 *
 * The job id and lease version normally identify a claim. After a restore or failover both can be
 * reused, by another job or another claim of the same job, so the token also includes the claim
 * time.
 */
import { pgIntArray, type Values } from "../db/statements/statement.js";

/** The fencing token that identifies one attempt of a job. */
export interface Attempt {
  readonly id: number;
  readonly leaseVersion: number;
  /** The row's `started_at`: when the server claimed the job, in microseconds since 1970. */
  readonly claimedUs: number;
}

/**
 * SQL for a timestamp in epoch microseconds. `extract` returns numeric, so no precision is lost.
 */
export const epochMicrosSql = (instant: string): string =>
  `(extract(epoch from ${instant}) * 1000000::numeric)::bigint`;

/**
 * SQL condition: the row matches a fencing token. `float8` represents epoch microseconds exactly
 * until the year 2255.
 */
export const fenceSql = (version: string, claimedUs: string): string =>
  `lease_version = ${version} and started_at = 'epoch'::timestamptz + ${claimedUs} * interval '1 microsecond'`;

/** SQL condition: the job still belongs to this attempt. Bind it with {@link fenceValues}. */
export const FENCE = fenceSql("$version::int", "$claimed_us::float8");

export function fenceValues({ id, leaseVersion, claimedUs }: Attempt): Values {
  return { id, version: leaseVersion, claimed_us: claimedUs };
}

/**
 * SQL condition: each job in a batch is still leased to its attempt. {@link batchFenceValues}
 * supplies the parameters, including `$<list>_ids`.
 *
 * Jobs with adjacent ids usually share a lease version and claim time. These are sent once per id
 * range, and `width_bucket` finds a row's range by binary search. A linear lookup cost 6% of the
 * settle statement, and a join could be planned as a sequential scan.
 */
export function batchFenceSql(list: string): string {
  // The subqueries make PostgreSQL parse each array once instead of once per row.
  const tokenIndex = `width_bucket(id, (select $${list}_first_ids::text::bigint[]))`;
  return fenceSql(
    `(select $${list}_versions::text::int[])[${tokenIndex}]`,
    `(select $${list}_claimed_us::text::float8[])[${tokenIndex}]`,
  );
}

/**
 * Builds the parameter values for {@link batchFenceSql}. Each attempt must belong to a different
 * job.
 */
export function batchFenceValues(list: string, attempts: readonly Attempt[]): Values {
  const sorted = attempts.toSorted((a, b) => a.id - b.id);
  const rangeStarts = sorted.filter(({ leaseVersion, claimedUs }, index) => {
    const previous = sorted[index - 1];
    return previous?.leaseVersion !== leaseVersion || previous.claimedUs !== claimedUs;
  });
  return {
    [`${list}_ids`]: pgIntArray(sorted.map(({ id }) => id)),
    [`${list}_first_ids`]: pgIntArray(rangeStarts.map(({ id }) => id)),
    [`${list}_versions`]: pgIntArray(rangeStarts.map(({ leaseVersion }) => leaseVersion)),
    [`${list}_claimed_us`]: pgIntArray(rangeStarts.map(({ claimedUs }) => claimedUs)),
  };
}
