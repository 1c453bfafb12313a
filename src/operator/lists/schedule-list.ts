/** The schedules in code and a page of user schedules, with their latest jobs. */

import type { TaggedJob } from "../../admin/jobs/tag-lookup.js";
import { pgIntArray, statement } from "../../db/statements/statement.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import {
  emptyIfNotGranted,
  type StoredSchedule,
  type StoredUserSchedule,
  type UserScheduleFilter,
} from "../../features/schedules/admin.js";
import { canReadTable } from "../../row/installed.js";
import { epochMsToDate } from "../../row/read.js";
import type { AdminScope } from "../scope.js";
import { findJobsOrRecords, type PrunedJob } from "../search/search-jobs.js";

const PAGE_SIZE = 50;

export type LatestJob = TaggedJob | (PrunedJob & { readonly finishedAt: Date });

const withDate = (job: TaggedJob | PrunedJob): LatestJob =>
  "outcome" in job ? { ...job, finishedAt: epochMsToDate(job.finishedMs) } : job;

export interface ScheduleList {
  readonly schedules: readonly StoredSchedule[];
  /** On the first page of an unfiltered list, the stuck ones come first. */
  readonly userSchedules: readonly StoredUserSchedule[];
  /** The `after` of the next page, if there is one. */
  readonly next: UserScheduleFilter["after"];
  /** The latest jobs that are still known. Null if the role may not read all of a job. */
  readonly jobs: readonly LatestJob[] | null;
  /** When each schedule was last run by hand, by the id of its latest job. */
  readonly manualRuns: ReadonlyMap<number, Date>;
}

const manualRunsSql = (table: string, condition: string): string => `
  select last_job_id::text as id, date_part('epoch', last_manual_run_at) * 1000::float8 as ms
  from ${table} where last_manual_run_at is not null and ${condition}`;

const LIST_MANUAL_RUNS = statement("list_manual_runs", manualRunsSql("{schedules}", "true"));
const LIST_MANUAL_USER_RUNS = statement(
  "list_manual_user_runs",
  manualRunsSql("{userSchedules}", "id = any($ids::text::bigint[])"),
);

type ListFilter = Pick<UserScheduleFilter, "after"> & { readonly key: string };

/** @param filter An empty `key` matches every user schedule. */
export async function readScheduleList(
  scope: AdminScope,
  filter: ListFilter,
): Promise<ScheduleList> {
  const { admin, db, tables } = scope;
  const schedules = await admin.listSchedules(db);
  const page = await readUserPage(scope, filter);
  const executor = toExecutor("listSchedules", db);
  const ids = [...schedules, ...page.userSchedules].flatMap(({ lastJobId }) => lastJobId ?? []);
  const mayRead = ids.length > 0 && (await canReadTable(executor, tables, "jobs"));
  const latest = mayRead ? await findJobsOrRecords({ executor, tables }, ids) : null;
  const runs = ids.length > 0 ? [...(await executor.run(LIST_MANUAL_RUNS(tables)))] : [];
  const userIds = pgIntArray(page.userSchedules.map(({ id }) => id));
  // Apps without user schedules do not grant their table.
  if (page.userSchedules.length > 0)
    runs.push(...(await executor.run(LIST_MANUAL_USER_RUNS(tables, { ids: userIds }))));
  const manualRuns = new Map(runs.map(({ id, ms }) => [Number(id), epochMsToDate(Number(ms))]));
  return { schedules, ...page, jobs: latest && [...latest.values()].map(withDate), manualRuns };
}

async function readUserPage(
  { admin, db }: AdminScope,
  { key, after }: ListFilter,
): Promise<Pick<ScheduleList, "userSchedules" | "next">> {
  const list = (text: string, stuck = false): Promise<readonly StoredUserSchedule[]> =>
    admin
      .listUserSchedules(db, {
        ...(text && { key: text }),
        anyTenant: true,
        stuck,
        after,
        limit: PAGE_SIZE + 1,
      })
      .catch(emptyIfNotGranted);
  let found = await list(key);
  // A stored key may end in a space, but more often the space was pasted with it.
  if (found.length === 0 && key !== key.trim()) found = await list(key.trim());
  const page = found.slice(0, PAGE_SIZE);
  const stuck = page.length > 0 && !key && !after ? await list("", true) : [];
  const userSchedules = [...new Map([...stuck, ...page].map((each) => [each.id, each])).values()];
  return { userSchedules, next: found[PAGE_SIZE] && page.at(-1) };
}
