import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { integerList } from "../list-literals.js";
import { template } from "../template.js";

const text = `
  update {steps} set due_at = due_at - $ms::float8 * interval '1 millisecond'
  -- A wait that has lost a race has no position either. It may open again.
  where job_id in (select unnest($ids::text::bigint[])) and position is null and due_at is not null`;

/** Lets time pass for the waits of jobs that do not run. The jobs still have to be made due. For tests. */
export function passTime(
  tables: TableNames,
): (executor: Executor, jobIds: readonly number[], ms: number) => Promise<void> {
  const prepared = template("pass_time", text, tables);
  return async (executor, jobIds, ms) => {
    await executor.run(prepared.bind({ ids: integerList(jobIds), ms }));
  };
}
