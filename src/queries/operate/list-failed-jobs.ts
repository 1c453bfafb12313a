import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { template } from "../template.js";
import { failureSources, LATEST_FIRST, OF_SOURCE } from "./failure-sources.js";
import {
  type JobsFound,
  type JobsRequest,
  micros,
  placeTime,
  placeValues,
  readPage,
} from "./job-place.js";
import { storedJobColumns } from "./stored-job.js";

/** Of more sources no page is put together: it is faster to search for its jobs among all. */
const MOST_SOURCES = 100;

const textOf = (isBehind: string): string => `
  with recursive ${failureSources},
  few as materialized (select * from source limit ${MOST_SOURCES} + 1),
  page as materialized (
    select ${storedJobColumns}, ${micros("finished_at")} as at
    from (
      select job.*
      from (select * from few where (select count(*) from few) <= ${MOST_SOURCES}) as source
      cross join lateral (
        select * from {jobs} where ${OF_SOURCE} ${isBehind} ${LATEST_FIRST} limit $limit::int
      ) as job
      ${LATEST_FIRST} limit $limit::int
    ) as found
  )
  select to_json(page)::text as job, null as last, null as elsewhere from page
  union all
  select null, null, (select count(*) from few) > ${MOST_SOURCES}`;

/**
 * Lists the failed jobs of a queue or a name, the latest first, page by page. Locks nothing.
 *
 * It finds five of them among any number by an index.
 *
 * @returns Undefined if the filter fits too many queues or names.
 */
export function listFailedJobs(
  tables: TableNames,
): (executor: Executor, request: JobsRequest) => Promise<JobsFound | undefined> {
  const first = template("list_failed_jobs", textOf(""), tables);
  const further = template(
    "list_further_failed_jobs",
    textOf(`and (finished_at, id) < (${placeTime}, $after_id::bigint)`),
    tables,
  );
  return async (executor, { after: place, ...request }) => {
    const rows = await executor.run(
      place === null ? first.bind(request) : further.bind({ ...request, ...placeValues(place) }),
    );
    if (rows.some(({ elsewhere }) => elsewhere === true)) return undefined;
    return readPage(rows, request.limit);
  };
}
