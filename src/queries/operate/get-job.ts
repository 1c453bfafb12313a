import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { template } from "../template.js";
import {
  readStoredJobDetails,
  type StoredJobDetails,
  storedJobColumns,
  storedJobDetails,
  withChildrenCounted,
} from "./stored-job.js";

const text = `
  select to_json(row)::text as job
  from (select ${storedJobColumns}, ${storedJobDetails} from {jobs} as job where id = $id::bigint) as row`;

/** Reads a job with everything that is stored about it. Locks nothing. */
export function getJob(
  tables: TableNames,
): (executor: Executor, id: number) => Promise<StoredJobDetails | undefined> {
  const prepared = template("get_job", text, tables);
  const counted = withChildrenCounted(tables);
  return async (executor, id) => {
    const [row] = await counted(executor, await executor.run(prepared.bind({ id })));
    return row === undefined ? undefined : readStoredJobDetails(row);
  };
}
