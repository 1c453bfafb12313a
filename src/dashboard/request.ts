/** Request and page types, routing, link building and query parameter parsing. */

import type { ProblemRules } from "../admin/diagnosis/incident.js";
import type {
  ActivityPeriod,
  ByTags,
  JobPhase,
  JobSelection,
  StateFilters,
} from "../admin/index.js";
import type { AdminScope } from "../admin/scope.js";
import { findStatus, getImpliedStatus } from "../admin/state-filters.js";
import { formatUtc, parseTagPairs } from "../admin-shared/format.js";
import type { ActionReporter } from "../admin-shared/report-action.js";
import { parseTimeFilters } from "../admin-shared/time-filters.js";
import { checkString, invalidOption } from "../base/options.js";
import type { PgExecutor } from "../db/executor.js";
import type { TableNames } from "../db/table-names.js";
import type { JobContext } from "../define/job-context.js";
import type { JobDefinition, JobMap } from "../define/job-definition.js";
import type { Schemas } from "../define/messages.js";
import type { CheckedLimits } from "../define/queue-limits.js";
import type { Enqueued } from "../enqueue/types.js";
import { type QueueError, usageError } from "../errors.js";
import type { ValidSchedule } from "../features/schedules/define.js";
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
  /** Returns a map from job id to tenant. */
  readonly loadTenants: (ids: readonly number[]) => Promise<ReadonlyMap<number, string>>;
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
  /** Set by a list whose filter matches something. */
  readonly hasJobs?: boolean;
}

export type FormName = "enqueue" | "send" | "edit-payload";

export type Route =
  | { readonly page: "overview" | "recent" | "jobs" | "schedules" | "activity" | "search" }
  | { readonly page: "all-queues" | "workers" | "limits" | "definitions" | FormName }
  | { readonly page: "job"; readonly id: number };

/** The query parameters of the job list. */
export interface JobsQuery {
  /** May be omitted when filtering by tag, to list jobs in any state. */
  readonly status?: JobState | undefined;
  /** Lists only jobs with this tag, written as name=value, such as "tenant=acme". */
  readonly tag?: string | undefined;
  readonly queue?: string | undefined;
  readonly name?: string | undefined;
  readonly limitKey?: string | undefined;
  readonly retrying?: "true" | "false" | undefined;
  readonly phase?: JobPhase | undefined;
  /** The time range, as the operator typed it. */
  readonly since?: string | undefined;
  readonly until?: string | undefined;
  readonly enqueuedSince?: string | undefined;
  readonly enqueuedUntil?: string | undefined;
  /** Conditions on the payload, such as "customer.id=42". */
  readonly where?: string | undefined;
  /** The id of a job. Selects the others with its ordering key. */
  readonly behind?: string | undefined;
  /** Selects the failed or retrying jobs in one error group. */
  readonly error?: string | undefined;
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
  readonly to: (route: Route) => string;
  readonly jobsUrl: (jobs: JobsQuery) => string;
  /** Like `jobsUrl`, but without a state it leads to the recent jobs of all states. */
  readonly listUrl: (jobs: JobsQuery) => string;
  readonly activityUrl: (activity: ActivityQuery) => string;
  readonly formUrl: (page: FormName, query: Readonly<Record<string, string>>) => string;
}

/** The longest `basePath`, in bytes. */
const MAX_PATH_BYTES = 1_000;
/** A base that lets `new URL` parse a bare path. The host is never used. */
const DUMMY_ORIGIN = "http://here";

/**
 * Validates `basePath` and returns a function that resolves the route and links of a request.
 *
 * Links are normally relative, because a proxy or Next.js may have stripped an unknown prefix from
 * the request's path. If the path lacks part of `basePath` itself, links are absolute instead.
 *
 * @throws {QueueError} `INVALID_OPTION` if `basePath` is not a path.
 */
export function createPaths(basePath: string): (url: URL) => Paths {
  checkString("createDashboard(): basePath", basePath, MAX_PATH_BYTES);
  const url = URL.canParse(basePath, DUMMY_ORIGIN) ? new URL(basePath, DUMMY_ORIGIN) : undefined;
  // A browser would treat a path that starts with "//" as another host.
  const isPath = basePath.startsWith("/") && url?.href === `${DUMMY_ORIGIN}${url?.pathname}`;
  if (!isPath || url.pathname.startsWith("//"))
    throw invalidOption("createDashboard(): basePath", 'a path such as "/admin/queue"', basePath);
  const base = url.pathname.replace(/\/+$/, "");
  const suffixes = pathSuffixes(base);

  return ({ pathname, searchParams }) => {
    const matchedSuffix = findMountPath(suffixes, pathname, searchParams);
    const subpath = pathname.slice(matchedSuffix.length);
    const folder = matchedSuffix === base ? relativeRootUrl(subpath, base) : `${base}/`;
    const to = (route: Route): string => {
      if (route.page === "overview") return folder;
      if (route.page === "job") return `${folder}jobs/${route.id}`;
      // Once a proxy has stripped "/admin/jobs", the page "/jobs" looks like the root.
      const isAmbiguous = matchedSuffix === "" && base.endsWith(`/${route.page}`);
      return `${folder}${isAmbiguous ? "-/" : ""}${route.page}`;
    };
    const withQuery = (
      page: "jobs" | "recent" | "activity",
      link: JobsQuery | ActivityQuery,
    ): string => {
      const params = Object.entries(link).filter((entry) => entry[1] !== undefined);
      if (params.some(([, value]) => value !== value.trim())) params.push(["exact", "1"]);
      return `${to({ page })}?${new URLSearchParams(params).toString()}`;
    };
    return {
      route: parseRoute(subpath, searchParams),
      basePath: base || "/",
      to,
      jobsUrl: (jobs) => withQuery("jobs", jobs),
      listUrl: (jobs) => withQuery(jobs.status === undefined ? "recent" : "jobs", jobs),
      activityUrl: (activity) => withQuery("activity", activity),
      formUrl: (page, query) => `${to({ page })}?${new URLSearchParams(query).toString()}`,
    };
  };
}

/** Returns all suffixes of a path: "/admin/queue", "/queue" and "". */
const pathSuffixes = (path: string): readonly string[] =>
  path.split("/").map((_, index, parts) => ["", ...parts.slice(index + 1)].join("/"));

/** Returns the part of the base path that the request still has: the longest that leaves a page. */
function findMountPath(suffixes: readonly string[], path: string, query: URLSearchParams): string {
  // Only a list has a state, so this is not the root of "/admin/jobs".
  if (path === "/jobs" && query.has("status")) return "";
  const matching = suffixes.filter((each) => `${path}/`.startsWith(`${each}/`));
  return matching.find((each) => parseRoute(path.slice(each.length), query)) ?? matching[0] ?? "";
}

/** Returns the relative URL of the dashboard root, as seen from the page at `base + subpath`. */
function relativeRootUrl(subpath: string, base: string): string {
  const depth = subpath.split("/").length - 1;
  // Without a trailing slash, a browser at "/admin/queue" resolves relative links against
  // "/admin/". Links must then start with "./queue/".
  if (depth === 0) return `.${base.slice(base.lastIndexOf("/"))}/`;
  return depth === 1 ? "./" : "../".repeat(depth - 1);
}

const NAMED_PAGES = [
  "recent",
  "search",
  "schedules",
  "activity",
  // "/queues" would be the root of the base path "/admin/queues", if a proxy strips "/admin".
  "all-queues",
  "workers",
  "limits",
  "definitions",
  "enqueue",
  "send",
  "edit-payload",
] as const;

function parseRoute(path: string, query: URLSearchParams): Route | undefined {
  const subpath = path.replace(/^\/-(?=\/)|\/$/g, "");
  if (subpath === "") return { page: "overview" };
  const page = NAMED_PAGES.find((each) => subpath === `/${each}`);
  if (page !== undefined) return { page };
  if (subpath !== "/jobs") return jobRoute(/^\/jobs\/([^/]+)$/.exec(subpath)?.[1]);
  // The job list has a search field for ids. Accept "#7" too, since pages display ids that way.
  const searchedId = getQueryParam(query, "id");
  return searchedId === undefined ? { page: "jobs" } : jobRoute(searchedId.replace(/^#/, ""));
}

/** An invalid id still has a route, with the id 0, so that it is not blamed on `basePath`. */
const jobRoute = (id: string | undefined): Route | undefined =>
  id === undefined ? undefined : { page: "job", id: /^\d+$/.test(id) ? Number(id) : 0 };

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
  const retrying = getQueryParam(query, "retrying");
  if (retrying !== undefined && retrying !== "true" && retrying !== "false")
    throw invalidParamError(query, "retrying", ["true", "false"]);
  return {
    status,
    tag: getQueryParam(query, "tag"),
    queue: getQueryParam(query, "queue"),
    name: getQueryParam(query, "name"),
    limitKey: getQueryParam(query, "limitKey"),
    error: getQueryParam(query, "error"),
    retrying,
    // The admin API validates it.
    phase: getQueryParam(query, "phase") as JobPhase | undefined,
    since: getQueryParam(query, "since"),
    until: getQueryParam(query, "until"),
    enqueuedSince: getQueryParam(query, "enqueuedSince"),
    enqueuedUntil: getQueryParam(query, "enqueuedUntil"),
    where: getQueryParam(query, "where"),
    behind: getQueryParam(query, "behind"),
  };
}

/** @throws {QueueError} `INVALID_OPTION` if a time is invalid. */
export const toStateFilters = ({
  retrying,
  phase,
  where,
  behind,
  ...range
}: JobsQuery): StateFilters => ({
  retrying: retrying && retrying === "true",
  phase,
  where,
  behind: behind === undefined ? undefined : parseJobId(behind),
  ...parseTimeFilters(range),
});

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

/**
 * Converts the job list's query parameters to a filter for the admin API.
 *
 * @throws {QueueError} `INVALID_OPTION` if the tag is not of the form name=value.
 */
export function toJobSelection(query: JobsQuery): JobSelection | ByTags {
  const { status, tag, queue, name, error, limitKey } = query;
  if (tag !== undefined && limitKey !== undefined)
    throw usageError("A list cannot filter by both a tag and a limit key. Remove one of them.");
  const rest = {
    queue,
    name,
    error,
    ...toStateFilters(query),
    ...(limitKey !== undefined && { limitKey }),
  };
  return tag === undefined
    ? { status: status ?? "failed", ...rest }
    : { tags: parseTagPairs([tag]), status, ...rest };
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
