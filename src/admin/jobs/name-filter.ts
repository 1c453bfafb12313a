/** The `name` filter of job lists, which also matches a renamed job's earlier names (ADR 0026). */
import { checkString } from "../../base/options.js";
import { pgTextArray } from "../../db/statements/statement.js";
import { allJobNames, type FormerNamesByJob } from "../../define/earlier-names.js";

export interface ValidNameFilter {
  readonly name: string | null;
  /** The other names to match, as a PostgreSQL array. Null unless the job was renamed. */
  readonly earlierNames: string | null;
}

/** @throws {QueueError} `INVALID_OPTION` if `name` is given, but is not a name. */
export function parseNameFilter(
  caller: string,
  name: string | undefined,
  jobs: FormerNamesByJob,
): ValidNameFilter {
  if (name === undefined) return { name: null, earlierNames: null };
  checkString(`${caller}: name`, name);
  const earlier = allJobNames(jobs, name).slice(1);
  return { name, earlierNames: earlier.length > 0 ? pgTextArray(earlier) : null };
}

/**
 * SQL condition for a {@link ValidNameFilter}, which is null without a name. Unless the job was
 * renamed, the planner reduces it to `name = $name`, which it can estimate and find in an index.
 */
export const HAS_NAME_SQL = `(name = $name::text
  or ($earlierNames::text is not null and name = any((select $earlierNames::text::text[])::text[])))`;

/** SQL for a table with one `job_name` for each name that a {@link ValidNameFilter} matches. */
export const EACH_NAME_SQL =
  "unnest(array_prepend($name::text, $earlierNames::text::text[])) as wanted (job_name)";
