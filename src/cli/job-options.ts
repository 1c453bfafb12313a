/** Defines and parses the CLI options that select jobs. */

import type { ByIdempotencyKey, ByOrderingKey, ByTags } from "../admin/index.js";
import { findIdsByKey } from "../admin/key-lookup.js";
import {
  describeProcessedKey,
  describePrunedJob,
  findPrunedJobs,
} from "../admin/search/search-jobs.js";
import { findTaggedIds, parseTagSelector } from "../admin/tag-lookup.js";
import {
  parseIdempotencyKeySelector,
  parseOrderingKeySelector,
  type StateFilter,
} from "../admin-shared/arguments.js";
import { parseTagPairs, shellQuote } from "../admin-shared/format.js";
import { drizzleExecutor, type PgExecutor } from "../db/executor.js";
import type { TableNames } from "../db/table-names.js";
import { addTenantPrefix, hasTenantPrefix } from "../define/tenant.js";
import type { JobState } from "../row/types.js";
import {
  type CommandOptions,
  type CommandResult,
  type OptionValues,
  parseInteger,
  type QueueConnection,
  stringOption,
  UsageError,
} from "./command.js";
import { toPrintable } from "./output.js";

/** The job filter options that all job commands share. */
export const filterOptions = (states: readonly JobState[]) =>
  ({
    status: stringOption("state", `Filter by state: ${formatAlternatives(states)}`),
    name: stringOption("name", "Filter by job name"),
    queue: stringOption("queue", "Filter by queue"),
  }) as const satisfies CommandOptions;

export const tagOption = {
  tag: {
    type: "string",
    multiple: true,
    value: "name=value",
    about: "Filter by tag (repeatable; all tags must match)",
  },
} as const satisfies CommandOptions;

type TagOptionValues = OptionValues<typeof tagOption>;

/** Parses `--tag` into the `tags` of a filter. Undefined if the option is absent. */
export const parseTagOption = ({ tag }: TagOptionValues): Pick<ByTags, "tags"> | undefined =>
  tag && { tags: parseTagPairs(tag) };

export const errorGroupOption = {
  error: stringOption("error", 'Filter failed jobs by error group, as listed by "failures"'),
} as const satisfies CommandOptions;

/**
 * Parses `--status`, which defaults to "failed" if `--error` is given.
 *
 * @throws {UsageError} If the value is not one of `states`.
 */
export function parseStatusOption(
  { status, error }: OptionValues<ReturnType<typeof filterOptions> & typeof errorGroupOption>,
  states: readonly JobState[],
): JobState | undefined {
  if (status === undefined) return error === undefined ? undefined : "failed";
  const normalized = status.trim().toLowerCase().replace("canceled", "cancelled");
  const state = states.find((each) => each === normalized);
  if (state !== undefined) return state;
  throw new UsageError(`--status must be ${formatAlternatives(states)}, got "${status}".`);
}

const formatAlternatives = (states: readonly JobState[]): string =>
  states.join(", ").replace(/, (\w+)$/, " or $1");

/** The options that select jobs by idempotency key or ordering key. */
export const keyOptions = {
  key: stringOption("key", "Select a job by idempotency key (requires --name)"),
  "ordering-key": stringOption("key", "Filter by ordering key (requires --queue)"),
} as const satisfies CommandOptions;

/**
 * Returns a reminder that stored keys may have a tenant prefix. It is shown whenever a key without
 * a prefix matches nothing, because the CLI cannot tell whether the app uses tenants.
 */
export const tenantKeyHint = (key: string | undefined): string =>
  key === undefined || hasTenantPrefix(key)
    ? ""
    : ` If the key belongs to a tenant, use its stored form: ${toPrintable(shellQuote(addTenantPrefix("<tenant>", key)))}`;

/** If `--key` or `--ordering-key` was passed, appends a hint on how to specify a tenant's key. */
export const withTenantKeyHint = (
  result: CommandResult,
  options: OptionValues<typeof keyOptions>,
): CommandResult => ({
  ...result,
  text: (output) => result.text(output) + tenantKeyHint(options.key ?? options["ordering-key"]),
});

type FilterOptionName = keyof typeof keyOptions | "name" | "queue" | "status" | "error";
type FilterOptionValues = {
  readonly [K in FilterOptionName]?: string | undefined;
} & TagOptionValues;

/**
 * Parses `--key`. Undefined if the option is absent.
 *
 * @throws {UsageError} If `--name` is missing, or another filter is also given.
 */
export function parseIdempotencyKeyOption(
  options: FilterOptionValues,
): (ByIdempotencyKey & { readonly idempotencyKey: string }) | undefined {
  const { key, name, queue, status, error, tag } = options;
  if (key === undefined) return undefined;
  const otherFilter = queue ?? status ?? error ?? tag ?? options["ordering-key"];
  if (name === undefined || otherFilter !== undefined)
    throw new UsageError(
      "--key requires --name and cannot be combined with other filters. Example: --name report --key 42",
    );
  return { name, idempotencyKey: key };
}

/**
 * Parses `--key` or `--ordering-key`. Undefined if both are absent.
 *
 * @throws {UsageError} If the required `--name` or `--queue` is missing, or another filter
 * conflicts.
 */
export function parseKeyOptions(
  options: FilterOptionValues,
  status: JobState | undefined,
): ByIdempotencyKey | ByOrderingKey | undefined {
  const { "ordering-key": orderingKey, key, name, queue, error, tag } = options;
  if (key !== undefined || orderingKey === undefined) return parseIdempotencyKeyOption(options);
  if (queue === undefined || (name ?? error ?? tag) !== undefined)
    throw new UsageError(
      "--ordering-key requires --queue and can only be combined with --status. Example: --queue default --ordering-key 42",
    );
  return { queue, orderingKey, status };
}

/** Says what became of the job with this key, if only its processed key remains. */
export const describeRemovedJob = (
  db: PgExecutor,
  tables: TableNames,
  key: ByIdempotencyKey,
): Promise<string | undefined> =>
  describeProcessedKey(
    drizzleExecutor(db),
    tables,
    parseIdempotencyKeySelector("--key", key, { jobs: {} }),
  );

/** Says what became of the job with this id, if only its processed key remains. */
export async function describeRemovedId(
  db: PgExecutor,
  tables: TableNames,
  id: number,
): Promise<string | undefined> {
  const [job] = await findPrunedJobs(drizzleExecutor(db), tables, id);
  return job && describePrunedJob(job);
}

/** @throws {UsageError} If the text is not an id. It may be a key, so the error says how to pass one. */
export function parseJobId(text: string): number {
  if (/^\s*\d+\s*$/.test(text)) return parseInteger("The job id", text);
  throw new UsageError(
    `The job id must be a whole number, got "${text}". For an idempotency key, use --name <name> --key ${shellQuote(text)}`,
  );
}

export type JobSelector = ByIdempotencyKey | ByOrderingKey | ByTags;

/**
 * Finds job ids by idempotency key, ordering key or tags.
 *
 * @param defaultStates The states that an ordering key or tags match if no status is given.
 */
export async function findJobIds(
  { admin, db, tables }: Pick<QueueConnection, "admin" | "db"> & { readonly tables: TableNames },
  key: JobSelector,
  defaultStates: readonly StateFilter[],
): Promise<readonly number[]> {
  if ("tags" in key) {
    const request = parseTagSelector("findJobs()", key, { jobs: {} }, defaultStates);
    return (await findTaggedIds(drizzleExecutor(db), tables, request)).ids;
  }
  if ("idempotencyKey" in key) {
    const job = await admin.findJob(db, key);
    return job === undefined ? [] : [job.id];
  }
  const request = parseOrderingKeySelector("findJobs()", key, { jobs: {} }, defaultStates);
  return (await findIdsByKey(drizzleExecutor(db), tables, request)).ids;
}
