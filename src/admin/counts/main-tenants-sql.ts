/** Names the tenants that have the most jobs in an error group or a backlog. */

export interface MainTenants {
  /** Up to three tenants and their examined jobs, largest first. */
  readonly tenants: readonly { readonly tenant: string; readonly jobs: number }[];
}

/** Jobs count by their tag, which a context sets too, because that is what a link can filter by. */
export const TENANT_TAG_SQL = "tags ->> 'tenant'";

/** SQL for `tenants`. `rows` is a table with a `tenant` column and a WHERE clause. */
export const mainTenantsSql = (rows: string, jobs: string): string => `(
        select coalesce(json_agg(main order by main.jobs desc, tenant), '[]')
        from (select tenant, ${jobs} as jobs from ${rows} and tenant is not null group by tenant order by 2 desc, tenant limit 3) as main
      )`;
