/** The types of requests, pages and links, and the parsing of query parameters. */

import type { ProblemRules } from "../admin/alarms/incident.js";
import type { ActivityPeriod } from "../admin/index.js";
import { findStatus, getImpliedStatus } from "../admin/jobs/state-filters.js";
import type { PgExecutor } from "../db/executor.js";
import type { TableNames } from "../db/table-names.js";
import type { JobContext } from "../define/job-context.js";
import type { JobDefinition, JobMap } from "../define/job-definition.js";
import type { Schemas } from "../define/messages.js";
import type { CheckedLimits } from "../define/queue-limits.js";
import type { Enqueued } from "../enqueue/types.js";
import { type QueueError, usageError } from "../errors.js";
import { formatUtc } from "../feature-admin/format.js";
import type { ActionReporter } from "../feature-admin/report-action.js";
import type { ValidSchedule } from "../features/schedules/define.js";
import { parseTimeFilters } from "../operator/input/time-filters.js";
import type { AdminScope } from "../operator/scope.js";
import type { JobFilters } from "../operator/search/filters.js";
import { FILTER_NAMES } from "../operator/search/filters.js";
import { JOB_STATES, type JobState } from "../row/types.js";
import type { Markup } from "./ui/html.js";

/** The app name and environment shown in the page header. */
export interface AppLabels {
  readonly name: string | undefined;
  readonly environment: string | undefined;
}

/** The form actions that are disabled unless the `allow` option lists them. */
export const OPT_IN_ACTIONS: readonly string[] = [
  "enqueue",
  "send",
  "reschedule",
  "delete",
  "edit-payload",
  "run-schedule",
  "set-limit",
];

/** Whether the user may perform one of the {@link OPT_IN_ACTIONS}. */
export const mayUse = ({ mayAct, allow }: PageRequest, action: string): boolean =>
  mayAct && allow.has(action);

/** What the forms use of the app's queue, which may come from another copy of this package. */
export interface AppQueue extends ActionReporter {
  readonly jobs: JobMap;
  readonly tables: TableNames;
  readonly limits?: CheckedLimits | undefined;
  readonly messages?: Schemas;
  readonly jobContext?: JobContext | undefined;
  readonly maxPayloadBytes?: number;
  enqueueNow(db: PgExecutor, name: string, payload: unknown, options?: object): Promise<Enqueued>;
  send(tx: PgExecutor, name: string, key: string, ...rest: [unknown, unknown]): Promise<unknown>;
}

/** Dependencies and settings shared by all requests. */
export interface DashboardDeps extends AdminScope {
  readonly getPaths: (url: URL) => Paths;
  readonly showPayloads: boolean;
  /** The enabled {@link OPT_IN_ACTIONS}. */
  readonly allow: ReadonlySet<string>;
  readonly app: AppLabels;
  readonly problemRules: ProblemRules;
  readonly appQueue: AppQueue;
  /** The job definitions, sorted by name. Empty unless `allow` has `enqueue`. */
  readonly definitions: ReadonlyMap<string, JobDefinition>;
  /** The code-defined schedules that can be run now. */
  readonly schedules: ReadonlyMap<string, ValidSchedule>;
  /** The queues and job names of the app's own definitions. */
  readonly defined: { readonly queues: readonly string[]; readonly names: readonly string[] };
}

export interface PageRequest extends DashboardDeps {
  readonly paths: Paths;
  readonly query: URLSearchParams;
  readonly mayAct: boolean;
  /** Whether a live page is refreshing itself. */
  readonly isRefresh: boolean;
  /** In a refresh, when the page's current figures were read, in epoch milliseconds. */
  readonly shownAtMs: number;
  /**
   * The process's current time, for displaying ages. The database clock decides which jobs are due.
   */
  readonly now: Date;
}

/** A rendered page, without the shared layout. */
export interface Page {
  readonly status: number;
  readonly title: string;
  readonly content: Markup;
  /** The navigation beside a list. A live refresh leaves it as it is. */
  readonly sidebar?: Markup;
  /** Whether it has its own search field, in place of the header's. */
  readonly hasSearchField?: boolean;
  /** Set by a list whose filter matches something. */
  readonly hasJobs?: boolean;
}

export type FormName = "enqueue" | "send" | "edit-payload";

export type Route =
  | { readonly page: "overview" | "recent" | "jobs" | "schedules" | "activity" | "search" }
  | { readonly page: "all-queues" | "workers" | "limits" | "definitions" | FormName }
  | { readonly page: "job"; readonly id: number };

/** The query parameters of the job list. */
export interface JobsQuery extends JobFilters {
  /** Whether to count every matching job, which may take a second. */
  readonly count?: "all" | undefined;
  /** The number of error groups to skip. Without it, a list has only a summary of them. */
  readonly groups?: string | undefined;
  readonly after?: string | undefined;
}

/** The query parameters of the activity page. `queue` and `name` together select one job name. */
export interface ActivityQuery {
  readonly period: ActivityPeriod;
  readonly sort?: string | undefined;
  readonly queue?: string | undefined;
  readonly name?: string | undefined;
}

/** The requested route, and builders for links from that page to the others. */
export interface Paths {
  /** The page that was requested. Undefined if there is no such page. */
  readonly route: Route | undefined;
  /** The path at which the dashboard is mounted. */
  readonly basePath: string;
  readonly to: (route: Route, query?: URLSearchParams | Readonly<Record<string, string>>) => string;
  readonly jobsUrl: (jobs: JobsQuery) => string;
  /** Like `jobsUrl`, but without a state it leads to the recent jobs of all states. */
  readonly listUrl: (jobs: JobsQuery) => string;
  readonly activityUrl: (activity: ActivityQuery) => string;
}

/** @throws {QueueError} `INVALID_OPTION` unless the input is a job id in decimal digits. */
export function parseJobId(input: string | number | null): number {
  const id = Number(input);
  if (/^\d+$/.test(String(input)) && Number.isSafeInteger(id) && id > 0) return id;
  throw usageError(`A job id must be a number from 1 to ${Number.MAX_SAFE_INTEGER}.`);
}

/**
 * Parses the job list's filter from the query string.
 *
 * @throws {QueueError} `INVALID_OPTION` if the status is unknown.
 */
export function parseJobsQuery(query: URLSearchParams): JobsQuery {
  const status = parseStatus(query);
  if (status === undefined && getQueryParam(query, "status") !== undefined)
    throw invalidParamError(query, "status", JOB_STATES);
  // The other filters are validated where they are applied.
  const filters = FILTER_NAMES.map((name) => [name, getQueryParam(query, name)]);
  return { status, ...Object.fromEntries(filters) };
}

/** The filters that list exactly the jobs behind each figure of the overview. */
export const COUNTED_JOBS = {
  due: { status: "queued", phase: "due" },
  running: { status: "running", phase: "leased" },
  scheduled: { status: "queued", phase: "scheduled", retrying: "false" },
  retrying: { status: "queued", retrying: "true" },
  blocked: { status: "queued", phase: "blocked" },
  failed: { status: "failed" },
} as const satisfies Record<string, JobsQuery>;

/** What `since` and `until` compare in each state. */
const LISTED_EVENTS: Readonly<Record<JobState, string>> = {
  queued: "due",
  running: "started",
  done: "finished",
  failed: "finished",
  cancelled: "finished",
};

const describeRange = (event: string, since?: Date, until?: Date): (string | undefined)[] => [
  (since ?? until) && event,
  since && `since ${formatUtc(since)}`,
  until && `until ${formatUtc(until)}`,
];

/** Describes a filter: 'queued jobs "report" in queue "default"'. */
export function describeFilter(query: JobsQuery): string {
  const { status, phase, retrying, tag, queue, name, error, limitKey, where } = query;
  const { since, until, enqueuedSince, enqueuedUntil } = parseTimeFilters(query);
  const event = status === undefined ? "due, started or finished" : LISTED_EVENTS[status];
  const part = (value: unknown, text: string): string => (value === undefined ? "" : text);
  return [
    retrying === "true" ? `${part(phase, `${phase} `)}retrying` : (phase ?? status),
    "jobs",
    part(name, `"${name}"`),
    part(tag, `tagged ${tag}`),
    part(limitKey, `with limit key "${limitKey}"`),
    part(queue, `in queue "${queue}"`),
    part(error, "with this error"),
    part(where, `with payload ${where}`),
    part(query.behind, `behind job ${query.behind}`),
    ...describeRange(event, since, until),
    ...describeRange("enqueued", enqueuedSince, enqueuedUntil),
    retrying === "false" && "that are not retrying",
  ]
    .filter(Boolean)
    .join(" ");
}

/** The state that a list's query names, or that one of its filters implies. */
export function parseGivenStatus(query: URLSearchParams): JobState | undefined {
  const [status, retrying, phase, error] = ["status", "retrying", "phase", "error"].map((field) =>
    getQueryParam(query, field),
  );
  return status ? findStatus(status) : getImpliedStatus(retrying === "true", phase, error);
}

/** Defaults to `failed`, since those jobs need attention, unless the list is filtered by tag. */
export const parseStatus = (query: URLSearchParams): JobState | undefined =>
  parseGivenStatus(query) ??
  (getQueryParam(query, "status") || getQueryParam(query, "tag") ? undefined : "failed");

/**
 * Reads a query parameter and trims it, since users paste values with stray spaces. If the URL has
 * an `exact` parameter, the value is not trimmed.
 */
export const getQueryParam = (query: URLSearchParams, field: string): string | undefined =>
  (query.has("exact") ? query.get(field) : query.get(field)?.trim()) || undefined;

/** Builds the error for a query parameter that is not one of the allowed values. */
export const invalidParamError = (
  query: URLSearchParams,
  field: string,
  values: readonly string[],
): QueueError =>
  usageError(`${field} must be one of ${values.join(", ")}, got "${query.get(field)}".`);
