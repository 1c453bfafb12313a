/** Tells whose jobs are. No column has the tenant: only the app's code can find it in a job's context. */
import type { PgExecutor } from "../db/executor.js";
import { integerList, statement } from "../db/statement.js";
import { tenantIn } from "../define/job-context.js";
import { type AdminQueue, executorOf } from "./arguments.js";

const READ_CONTEXTS = statement(
  "read_contexts",
  "select id::text as id, context::text as context from {jobs} where id = any($ids::text::bigint[])",
);

/**
 * Gives the tenants of jobs, by their ids. A job without a tenant, or with a context that cannot be read, is left out.
 * If the app has no tenants, it sends nothing.
 */
export async function tenantsOfJobs(
  db: PgExecutor,
  { tables, jobContext }: Pick<AdminQueue, "tables" | "jobContext">,
  ids: readonly number[],
): Promise<ReadonlyMap<number, string>> {
  if (!jobContext?.tenant || ids.length === 0) return new Map();
  const read = READ_CONTEXTS(tables, { ids: integerList(ids) });
  const rows = await executorOf("tenantsOfJobs", db).run(read);
  return new Map(
    rows.flatMap(({ id, context }) => {
      const tenant = tenantIn(jobContext, () => JSON.parse(String(context)));
      return tenant === null ? [] : [[Number(id), tenant]];
    }),
  );
}
