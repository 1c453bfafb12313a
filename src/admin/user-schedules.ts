import type { PgExecutor } from "../drizzle/executor.js";
import { isQueueError, QueueError } from "../errors.js";
import {
  checkBoolean,
  checkInteger,
  checkText,
  refuseUnknownOptions,
} from "../options/option-checks.js";
import {
  listUserSchedules,
  type StoredUserSchedule,
  type UserSchedulesRequest,
} from "../queries/schedules/list-user-schedules.js";
import { allNamesOf, type JobNames } from "../registry/earlier-names.js";
import { requireInstalled } from "../row/installed.js";
import type { TableNames } from "../tables/table-names.js";
import { executorOf } from "./arguments.js";
import { OVERDUE_MS } from "./is-overdue.js";

/** Which user schedules to list. */
export interface UserScheduleFilter {
  /** Only those of this job, also under its `earlierNames`. */
  readonly name?: string | undefined;
  /** Only those with this key. A key of several parts is their JSON text. */
  readonly key?: string | undefined;
  /** Only those that error, or were due more than ten minutes ago. @default false */
  readonly stuck?: boolean | undefined;
  /** The last schedule of the page before. Not together with `stuck`. */
  readonly after?: Pick<StoredUserSchedule, "name" | "key"> | undefined;
  /** How many at most: 1 to 1,000. @default 50 */
  readonly limit?: number | undefined;
}

/** The type of `admin.listUserSchedules`. */
export type ListUserSchedules = (
  db: PgExecutor,
  filter?: UserScheduleFilter,
) => Promise<readonly StoredUserSchedule[]>;

const WHO = "listUserSchedules()";
const MAX_KEY_BYTES = 512;

/** Makes `admin.listUserSchedules`. */
export function userSchedulesIn(tables: TableNames, jobs: JobNames): ListUserSchedules {
  const list = listUserSchedules(tables);
  return async (db, filter = {}) => {
    const executor = executorOf("listUserSchedules", db);
    const request = checkFilter(filter, jobs);
    await requireInstalled(executor, tables, ["read user schedules"]);
    return list(executor, request);
  };
}

/** For pages and checks: only an app with user schedules grants their table to its roles. @throws any other error. */
export function noneWithoutGrant(error: unknown): readonly StoredUserSchedule[] {
  if (isQueueError(error, "TABLES_MISSING")) return [];
  throw error;
}

function checkAfter({
  after,
  stuck,
}: UserScheduleFilter): Pick<UserSchedulesRequest, "afterName" | "afterKey"> {
  if (after === undefined) return { afterName: "", afterKey: "" };
  if (stuck) throw new QueueError("INVALID_OPTION", `${WHO}: stuck and after exclude each other.`);
  checkText(`${WHO}: after.name`, after?.name);
  checkText(`${WHO}: after.key`, after.key, MAX_KEY_BYTES);
  return { afterName: after.name, afterKey: after.key };
}

function checkFilter(filter: UserScheduleFilter, jobs: JobNames): UserSchedulesRequest {
  refuseUnknownOptions(WHO, filter, ["name", "key", "stuck", "after", "limit"]);
  const { name, key, stuck = false, limit = 50 } = filter;
  if (name !== undefined) checkText(`${WHO}: name`, name);
  if (key !== undefined) checkText(`${WHO}: key`, key, MAX_KEY_BYTES);
  checkBoolean(`${WHO}: stuck`, stuck);
  checkInteger(`${WHO}: limit`, limit, 1, 1_000);
  return {
    names: name === undefined ? null : allNamesOf(jobs, name),
    key: key ?? null,
    overdueMs: stuck ? OVERDUE_MS : null,
    ...checkAfter(filter),
    limit,
  };
}
