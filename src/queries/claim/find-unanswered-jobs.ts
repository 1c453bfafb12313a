import type { Executor } from "../../drizzle/executor.js";
import { hasStatus } from "../../row/states.js";
import type { TableNames } from "../../tables/table-names.js";
import { type Attempt, microsecondsOf } from "../fence.js";
import { integerList } from "../list-literals.js";
import { template } from "../template.js";
import { readyIn } from "./claim-parts.js";
import { type ClaimPair, pairValues, requestedPairs } from "./claim-request.js";
import type { ClaimKind } from "./claim-shape.js";

/** The search reads so many rows of each pair beyond this worker's own jobs. A dozen other workers hold as many when they prefetch. */
const REACH = 20_000;

const claimedUs = `${microsecondsOf("started_at")}::text as claimed_us`;

const text = `
  with ${requestedPairs}
  select job.id, job.lease_version as version, ${claimedUs}
  from request cross join lateral (
    select id, lease_version, started_at, locked_by, status from {jobs}
    where ${readyIn("request")}
      and (available_at, id) > (request.position_at, request.position_id)
    order by available_at, id limit $reach::int
  ) as job
  where ${hasStatus("running", "job.")} and job.locked_by = $worker and job.id not in (select unnest($held::text::bigint[]))`;

const textAmong = (ids: string): string => `
  select id, lease_version as version, ${claimedUs} from {jobs}
  where id = any(array(${ids}))
    and ${hasStatus("running")} and locked_by = $worker and id not in (select unnest($held::text::bigint[]))`;

/** Where to look for the jobs of a claim whose answer was lost. */
export interface UnansweredSearch {
  readonly workerId: string;
  readonly pairs: readonly ClaimPair[];
  /** How many jobs the claim asked for. */
  readonly asked: number;
  /** The jobs that this worker does hold. */
  readonly held: readonly number[];
  /** The kind of the claim, if a feature has given it one. */
  readonly kind?: ClaimKind | undefined;
}

/** Finds the jobs that run in a worker's name, and that the worker does not hold. The answer of their claim was lost, or is on its way. */
export function findUnansweredJobs(
  tables: TableNames,
): (executor: Executor, search: UnansweredSearch) => Promise<readonly Attempt[]> {
  const afterPositions = template("find_unanswered_jobs", text, tables);
  return async (executor, { workerId, pairs, asked, held, kind }) => {
    const prepared =
      kind?.startedIds === undefined
        ? afterPositions
        : template(`find_unanswered_${kind.name}`, textAmong(kind.startedIds), tables);
    const rows = await executor.run(
      prepared.bind({
        ...kind?.values,
        ...pairValues(pairs),
        worker: workerId,
        held: integerList(held),
        reach: REACH + asked + held.length,
      }),
    );
    return rows.map((row) => ({
      id: Number(row["id"]),
      leaseVersion: Number(row["version"]),
      claimedUs: Number(row["claimed_us"]),
    }));
  };
}
