import type { PgExecutor } from "../drizzle/executor.js";
import { QueueError } from "../errors.js";
import {
  checkInteger,
  checkText,
  invalidOption,
  MAX_INT32,
  refuseUnknownOptions,
} from "../options/option-checks.js";
import {
  type JournalPage,
  type JournalRequest,
  PLACE,
  readJournal,
} from "../queries/journal/read-journal.js";
import { allNamesOf, type JobNames } from "../registry/earlier-names.js";
import { requireInstalled } from "../row/installed.js";
import type { TableNames } from "../tables/table-names.js";
import { checkId, executorOf } from "./arguments.js";

/** Which entries of the journal to list. */
export interface JournalFilter {
  /** Only the job with this id. */
  readonly id?: number | undefined;
  /** Only jobs of this name, or of its `earlierNames`. It may be one that the app does not define any more. */
  readonly name?: string | undefined;
  /** Only jobs with this idempotency key, as it is stored. Needs `name`. */
  readonly idempotencyKey?: string | undefined;
  /** Only jobs that ended before this time. */
  readonly before?: Date | undefined;
  /** The `next` of the page before. */
  readonly after?: string | null | undefined;
  /** How many at most: 1 to 1,000. @default 50 */
  readonly limit?: number | undefined;
}

const WHO = "listJournal()";

/** Lists jobs that have ended, as `Admin` describes it. */
export async function listJournal(
  { tables, jobs }: { readonly tables: TableNames; readonly jobs: JobNames },
  db: PgExecutor,
  filter: JournalFilter = {},
): Promise<JournalPage> {
  const request = checkFilter(filter, jobs);
  const executor = executorOf("listJournal", db);
  await requireInstalled(executor, tables, ["read the journal"]);
  return readJournal(executor, tables, request);
}

function checkFilter(filter: JournalFilter, jobs: JobNames): JournalRequest {
  refuseUnknownOptions(WHO, filter, ["id", "name", "idempotencyKey", "before", "after", "limit"]);
  const { id, name, before, after = null, limit = 50 } = filter;
  if (id !== undefined) checkId(`${WHO}: id`, id);
  if (name !== undefined) checkText(`${WHO}: name`, name);
  checkInteger(`${WHO}: limit`, limit, 1, 1_000);
  return {
    id: id ?? null,
    names: name === undefined ? null : allNamesOf(jobs, name),
    key: keyOf(filter),
    beforeMs: timeOf(before),
    after: placeOf(after),
    limit,
  };
}

function keyOf({ name, idempotencyKey }: JournalFilter): string | null {
  if (idempotencyKey === undefined) return null;
  checkText(`${WHO}: idempotencyKey`, idempotencyKey, MAX_INT32);
  if (name !== undefined) return idempotencyKey;
  throw new QueueError(
    "INVALID_OPTION",
    `${WHO}: an idempotency key belongs to a job name. Give the name too.`,
  );
}

function timeOf(before: unknown): number | null {
  if (before === undefined) return null;
  if (before instanceof Date && before.getTime() >= 0) return before.getTime();
  throw invalidOption(`${WHO}: before`, "a valid Date of 1970 or later", before);
}

function placeOf(after: unknown): string | null {
  if (after === null || (typeof after === "string" && PLACE.test(after))) return after;
  throw new QueueError("INVALID_OPTION", `${WHO}: after must be the "next" of an earlier page.`);
}
