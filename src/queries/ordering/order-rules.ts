import { BLOCKED, isHolder } from "../../row/states.js";
import { firstOf, openOf } from "./ordering.js";

/**
 * A job may bring two *order rules* to its ordering key (ADR 0040):
 *
 * - `holds_key`: if it fails, no other job of the key starts. It is then the key's *holder*.
 * - `sequence_number`: of the jobs that have a number, the smallest comes first.
 */

/** SQL for the id of the job that holds a key, found in the same way as by `firstOf`. */
export const holderOf = (queue: string, key: string): string => `
    select id from {jobs}
    where ${isHolder()} and (queue, ordering_key) >= (${queue}, ${key}) and (queue, ordering_key) <= (${queue}, ${key})
    order by queue, ordering_key, id limit 1`;

/** SQL for the blocked job of a key that has the smallest sequence number. */
export const smallestOf = (queue: string, key: string, columns = "id"): string => `
  select ${columns} from ${openOf(queue, key, BLOCKED)} and sequence_number is not null
  order by queue, ordering_key, sequence_number, id limit 1`;

/**
 * SQL for the blocked job of a key that is next by the rules: none if the key is held, otherwise the
 * oldest. If that has a sequence number, the job with the smallest number comes first.
 */
export const nextByRules = (queue: string, key: string): string => `
  select case when oldest.sequence_number is null then oldest.id else (${smallestOf(queue, key)}) end as id
  from (${firstOf(queue, key, BLOCKED, "id, sequence_number")}) as oldest
  where (${holderOf(queue, key)}) is null`;
