/** Names the tenants that have the most jobs in an error group or a backlog. */

export interface MainTenants {
  /** The main tenants and their examined jobs, largest first. */
  readonly tenants: readonly { readonly tenant: string; readonly jobs: number }[];
}

/** Jobs count by their tag, which a context sets too, because that is what a link can filter by. */
export const TENANT_TAG_SQL = "tags ->> 'tenant'";

/** A group that is selected by its id has a page to itself, with room for more tenants. */
export const GROUP_TENANTS_SQL = "case when $errorHash::bigint is null then 3 else 200 end";

/** SQL for `tenants`. `rows` is a table with a `tenant` column and a WHERE clause. */
export const mainTenantsSql = (rows: string, jobs: string, limit = "3"): string => `(
        select coalesce(json_agg(main order by main.jobs desc, tenant), '[]')
        from (select tenant, ${jobs} as jobs from ${rows} and tenant is not null group by tenant order by 2 desc, tenant limit ${limit}) as main
      )`;
