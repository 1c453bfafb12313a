/**
 * Invariant: a worker writes about an attempt only while the job's row still stands at the claim that
 * began it (ADR 0001).
 *
 * Id and lease version name that claim within one history of the database. After a restore or a failover
 * both are given out again, to another job or to another claim of the same job. The time of the claim
 * tells these apart.
 */
import type { Value } from "../db/executor.js";
import { integerList } from "../db/statement.js";

/** An attempt at a job, as every statement about it names it. */
export interface Attempt {
  readonly id: number;
  readonly leaseVersion: number;
  /** The row's `started_at`: when the server claimed the job, in microseconds since 1970. */
  readonly claimedUs: number;
}

/** SQL for an instant in microseconds since 1970. `extract` computes in numeric, so no digit is lost. */
export const microsecondsOf = (instant: string): string =>
  `(extract(epoch from ${instant}) * 1000000)::bigint`;

/** SQL for the fence of the row at hand. A `float8` holds microseconds exactly until the year 2255. */
export const fenceOf = (version: string, claimedUs: string): string =>
  `lease_version = ${version} and started_at = 'epoch'::timestamptz + ${claimedUs} * interval '1 microsecond'`;

/** SQL for the fence of one attempt; {@link fenceValues} gives its values, and `$id`. */
export const FENCE = fenceOf("$version::int", "$claimed_us::float8");

/** The values of {@link FENCE}. */
export const fenceValues = ({ id, leaseVersion, claimedUs }: Attempt): Record<string, Value> => ({
  id,
  version: leaseVersion,
  claimed_us: claimedUs,
});

/**
 * SQL for the fence of a list of attempts; {@link listValues} gives its values, and `$<list>_ids`.
 *
 * In the order of their ids, the attempts of one claim mostly stand together. Each such run is named once, and
 * `width_bucket` finds a row's run by halves. To look each attempt up in a list took a sixteenth of a settling
 * statement. As a join, under a query plan that was made on an empty table, it read the whole table.
 */
export function fenceOfList(list: string): string {
  // In subqueries, or the texts would be parsed again for each row.
  const run = `width_bucket(id, (select $${list}_first_ids::text::bigint[]))`;
  return fenceOf(
    `(select $${list}_versions::text::int[])[${run}]`,
    `(select $${list}_claimed_us::text::float8[])[${run}]`,
  );
}

/** The values of {@link fenceOfList}, for attempts of which no two have one id. */
export function listValues(list: string, attempts: readonly Attempt[]): Record<string, Value> {
  const sorted = attempts.toSorted((a, b) => a.id - b.id);
  const firsts = sorted.filter(({ leaseVersion, claimedUs }, index) => {
    const before = sorted[index - 1];
    return before?.leaseVersion !== leaseVersion || before.claimedUs !== claimedUs;
  });
  return {
    [`${list}_ids`]: integerList(sorted.map(({ id }) => id)),
    [`${list}_first_ids`]: integerList(firsts.map(({ id }) => id)),
    [`${list}_versions`]: integerList(firsts.map(({ leaseVersion }) => leaseVersion)),
    [`${list}_claimed_us`]: integerList(firsts.map(({ claimedUs }) => claimedUs)),
  };
}
