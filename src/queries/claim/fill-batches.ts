import type { PrefetchRule } from "./claim-shape.js";

/** How many jobs the handler of the job at hand takes at once. Null if it takes single jobs. */
const batchSize = "((select $batch_sizes::text::jsonb) ->> name)::int";

/**
 * A claim takes jobs beyond the free slots only if they can share a call of their handler.
 *
 * Of each name the claim takes one handler batch for each free slot. It asks for as many jobs as the largest handler batches
 * hold. So many jobs of a handler with small ones would wait in this worker while other workers are idle.
 */
export const TO_FILL_BATCHES: PrefetchRule = {
  columns: ", name",
  ofRow: ` and last_error is null and expired_leases = 0 and ${batchSize} is not null`,
  among: (found, { free }) => ` and id not in (
    select id from (
      select id, name, row_number() over (partition by name order by nth) as nth_of_name from (
        select id, name, row_number() over () as nth
        from ${found} as seen where may_wait
      ) as seen
    ) as seen
    where nth_of_name > greatest(${free}, 1) * ${batchSize}
  )`,
};
