/** Defines and parses the CLI options that select jobs. */

import type {
  ByIdempotencyKey,
  ByOrderingKey,
  ByTags,
  JobPhase,
  JobSelection,
} from "../../admin/index.js";
import { parsePayloadConditions } from "../../admin/jobs/payload-filters.js";
import { findStatus, getImpliedStatus, STATUS_BY_PHASE } from "../../admin/jobs/state-filters.js";
import type { UnknownRecord } from "../../base/options.js";
import { addTenantPrefix, hasTenantPrefix } from "../../define/tenant.js";
import { shellQuote } from "../../feature-admin/format.js";
import { parseTagPairs } from "../../operator/input/tag-pairs.js";
import { parseTimeFilters } from "../../operator/input/time-filters.js";
import type { JobState } from "../../row/types.js";
import {
  type CommandOptions,
  type CommandResult,
  type OptionValues,
  parseInteger,
  stringOption,
  UsageError,
} from "../command.js";
import { toPrintable } from "../terminal/output.js";

export const timeRangeOptions = (event: string) =>
  ({
    since: stringOption("time", `Only jobs that ${event} from then (UTC)`),
    until: stringOption("time", `Only jobs that ${event} before then (UTC)`),
  }) as const satisfies CommandOptions;

const SEARCH_OPTIONS = {
  "enqueued-since": stringOption(
    "time",
    "Only jobs enqueued from then: 40m, 02:00 or a date (UTC)",
  ),
  "enqueued-until": stringOption("time", "Only jobs enqueued before then"),
  where: {
    type: "string",
    multiple: true,
    value: "field=value",
    about: "Filter by payload, such as customer.id=42 (repeatable)",
  },
} as const satisfies CommandOptions;

/** The filters for queued and running jobs. */
export const unfinishedJobOptions = {
  retrying: { type: "boolean", about: "Only jobs that wait for a retry" },
  phase: stringOption("phase", `One of ${[...STATUS_BY_PHASE.keys()].join(", ")}`),
} as const satisfies CommandOptions;

/** Parses the filters that combine with a state or with tags. The admin API validates them. */
export const parseFilterOptions = (options: FilterOptionValues): Omit<JobSelection, "status"> => ({
  ...(options["limit-key"] !== undefined && { limitKey: options["limit-key"] }),
  name: options.name,
  queue: options.queue,
  error: options.error,
  retrying: options.retrying,
  phase: options.phase as JobPhase | undefined,
  where: options.where && joinConditions(options.where),
  ...parseTimeFilters({
    ...options,
    enqueuedSince: options["enqueued-since"],
    enqueuedUntil: options["enqueued-until"],
  }),
});

/** Checks each `--where` by itself, so that an empty shell variable cannot widen the filter. */
function joinConditions(conditions: readonly string[]): string {
  for (const condition of conditions) parsePayloadConditions("--where", condition);
  return conditions.join(" ");
}

export const hasSearchOption = (options: UnknownRecord): boolean =>
  Object.keys(SEARCH_OPTIONS).some((flag) => options[flag] !== undefined);

/** Whether a filter was passed that selects some of the jobs in a state. */
export const hasStateFilter = (options: UnknownRecord): boolean =>
  hasSearchOption(options) ||
  ["retrying", "phase", "since", "until", "limit-key", "behind"].some(
    (flag) => options[flag] !== undefined,
  );

/** Whether a filter was passed that neither kind of key can be combined with. */
const hasListFilter = (options: FilterOptionValues): boolean =>
  (options.error ?? options.tag) !== undefined || hasStateFilter(options);

/** The job filter options that all job commands share. */
export const filterOptions = (states: readonly JobState[]) =>
  ({
    status: stringOption("state", `Filter by state: ${formatAlternatives(states)}`),
    name: stringOption("name", "Filter by job name"),
    queue: stringOption("queue", "Filter by queue"),
    "limit-key": stringOption("key", "Filter by limit key"),
    ...timeRangeOptions(states.includes("queued") ? "are due, started or finished" : "finished"),
    ...SEARCH_OPTIONS,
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
export function parseTagOption(options: FilterOptionValues): Pick<ByTags, "tags"> | undefined {
  if (options.tag && options["limit-key"] !== undefined)
    throw new UsageError("--tag cannot be combined with --limit-key.");
  return options.tag && { tags: parseTagPairs(options.tag) };
}

export const errorGroupOption = {
  error: stringOption("error", 'Filter failed or --retrying jobs by error group (see "failures")'),
} as const satisfies CommandOptions;

/**
 * Parses `--status`, which defaults to the state that `--retrying`, `--phase` or `--error` implies.
 *
 * @throws {UsageError} If the value is not one of `states`.
 */
export function parseStatusOption(
  { status: given, error, retrying, phase }: FilterOptionValues,
  states: readonly JobState[],
): JobState | undefined {
  const status = given ?? getImpliedStatus(retrying, phase, error);
  if (status === undefined) return undefined;
  const state = states.find((each) => each === findStatus(status));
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

type FilterOptionName =
  | keyof typeof keyOptions
  | "name"
  | "queue"
  | "limit-key"
  | "status"
  | "error"
  | "since"
  | "until";
type FilterOptionValues = {
  readonly [K in FilterOptionName]?: string | undefined;
} & TagOptionValues &
  OptionValues<typeof unfinishedJobOptions & typeof SEARCH_OPTIONS>;

/**
 * Parses `--key`. Undefined if the option is absent.
 *
 * @throws {UsageError} If `--name` is missing, or another filter is also given.
 */
export function parseIdempotencyKeyOption(
  options: FilterOptionValues,
): (ByIdempotencyKey & { readonly idempotencyKey: string }) | undefined {
  const { key, name, queue, status } = options;
  if (key === undefined) return undefined;
  const otherFilter = queue ?? status ?? options["ordering-key"];
  if (name === undefined || otherFilter !== undefined || hasListFilter(options))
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
  const { "ordering-key": orderingKey, key, name, queue } = options;
  if (key !== undefined || orderingKey === undefined) return parseIdempotencyKeyOption(options);
  if (queue === undefined || name !== undefined || hasListFilter(options))
    throw new UsageError(
      "--ordering-key requires --queue and can only be combined with --status. Example: --queue default --ordering-key 42",
    );
  return { queue, orderingKey, status };
}

/** @throws {UsageError} If the text is not an id. It may be a key, so the error says how to pass one. */
export function parseJobId(text: string): number {
  if (/^\s*\d+\s*$/.test(text)) return parseInteger("The job id", text);
  throw new UsageError(
    `The job id must be a whole number, got "${text}". For an idempotency key, use --name <name> --key ${shellQuote(text)}`,
  );
}
