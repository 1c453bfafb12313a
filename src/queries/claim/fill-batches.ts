import type { ClaimKind } from "./claim-kinds.js";

/** The conditions of a claim that takes jobs beyond the free slots only to fill batches. */

/** How many jobs the handler of the job at hand takes at once. Null if it takes single jobs. */
const batchSize = "((select $batch_sizes::text::jsonb) ->> name)::int";

/** Only jobs that can share a call of their handler may be claimed beyond the free slots. */
export const isPrefetched = ` and last_error is null and expired_leases = 0 and ${batchSize} is not null`;

/** The part of each claim that has the jobs it found, in their order. */
const FOUND: Readonly<Record<ClaimKind, string>> = {
  claim: "ranked",
  claim_many: "ranked",
  scan: "due",
  claim_in_turns: "due",
};

/**
 * Of each name a claim takes one batch for each free slot. It asks for as many jobs as the largest batches hold, and of a
 * handler with small ones so many would wait in this worker while others are idle.
 */
export const fitsBatch = (kind: ClaimKind): string => ` and id not in (
  select id from (
    select id, name, row_number() over (partition by name order by place) as nth from (
      select id, name, row_number() over () as place
      from ${FOUND[kind]} as seen where may_wait
    ) as seen
  ) as seen
  where nth > greatest($free::int, 1) * ${batchSize}
)`;
