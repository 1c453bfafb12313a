/** Chooses the error groups for a page, of failed and of retrying jobs alike. */

export interface GroupPage {
  /** "both" takes the latest and the largest groups in turn, so that neither hides the other. */
  readonly groupOrder: "latest" | "largest" | "both";
  /** The number of groups to skip. Null asks for a summary, which has few groups of a crowd. */
  readonly groupOffset: number | null;
}

export const SUMMARY_PAGE: GroupPage = { groupOrder: "both", groupOffset: null };

export interface OmittedGroups {
  /** The groups after this page, added up for the five job names that have the most of them. */
  readonly omitted: readonly {
    readonly name: string;
    readonly errors: number;
    readonly jobs: number;
  }[];
}

/**
 * Messages that differ in a part that no pattern covers form many groups of about the same size. Such
 * a crowd is the groups of a job name that are at most twice as large as its tenth.
 */
const CROWD_SIZE = 10;

/**
 * CTEs over `groups`, which has `name`, a bigint `jobs`, `last_at` and a unique `key`. `shown` has the page,
 * and `omitted` the groups after it. A summary is a prefix of the order, so paging continues it.
 *
 * 1. Find the crowds.
 * 2. Fold them, except for the name's largest group and the crowd's two latest.
 * 3. Number the groups, the folded ones last.
 */
export const groupPageCtes = (groups: string, key: string): string => {
  const latest = `last_at desc nulls last, ${key}`;
  return `
  sized as (
    select *, row_number() over by_size > 1 and jobs <= 2::bigint * nth_value(jobs, ${CROWD_SIZE}) over by_size as is_in_crowd
    from ${groups} window by_size as (partition by name order by jobs desc, ${latest} rows between unbounded preceding and unbounded following)
  ),
  folded as (
    select *, ($groupOrder::text = 'both' and is_in_crowd and row_number() over (partition by name, is_in_crowd order by ${latest}) > 2) is true as is_folded
    from sized
  ),
  placed as (
    select *, row_number() over (order by is_folded, ${latest}) as by_time, row_number() over (
      order by is_folded, jobs desc, case when $groupOrder::text = 'both' then last_at end desc nulls last, ${key}
    ) as by_size
    from folded
  ),
  ranked as materialized (
    select *, row_number() over (
      order by case $groupOrder::text when 'latest' then by_time when 'largest' then by_size else least(by_time, by_size) end, by_size
    ) - coalesce($groupOffset::bigint, 0) as place
    from placed
  ),
  shown as (select * from ranked where place between 1 and $groupLimit::int and not (is_folded and $groupOffset::bigint is null)),
  omitted as (select * from ranked where place > $groupLimit::int or (is_folded and $groupOffset::bigint is null))`;
};

/** SQL for {@link OmittedGroups}. `rows` has the columns `name`, `error_hash` and `jobs`. */
export const omittedGroupsSql = (rows: string): string => `(
      select coalesce(json_agg(rest order by errors desc, jobs desc, name), '[]')
      from (select name, count(distinct error_hash) as errors, sum(jobs) as jobs from ${rows} group by name order by 2 desc, 3 desc, name limit 5) as rest
    )`;
