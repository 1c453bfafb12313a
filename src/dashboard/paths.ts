/** Finds the page that a URL asks for, and builds links to the others, wherever they are mounted. */
import { checkString, invalidOption } from "../base/options.js";
import { getQueryParam, type Paths, type Route } from "./request.js";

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
    const toPath = (route: Route): string => {
      if (route.page === "overview") return folder;
      if (route.page === "job") return `${folder}jobs/${route.id}`;
      // Once a proxy has stripped "/admin/jobs", the page "/jobs" looks like the root.
      const isAmbiguous = matchedSuffix === "" && base.endsWith(`/${route.page}`);
      return `${folder}${isAmbiguous ? "-/" : ""}${route.page}`;
    };
    const to: Paths["to"] = (route, query) =>
      query ? `${toPath(route)}?${new URLSearchParams(query).toString()}` : toPath(route);
    const withQuery = (page: "jobs" | "recent" | "activity", link: object): string => {
      const params = Object.entries(link).filter((entry) => entry[1] !== undefined);
      if (params.some(([, value]) => value !== value.trim())) params.push(["exact", "1"]);
      return to({ page }, new URLSearchParams(params));
    };
    return {
      route: parseRoute(subpath, searchParams),
      basePath: base || "/",
      to,
      jobsUrl: (jobs) => withQuery("jobs", jobs),
      listUrl: (jobs) => withQuery(jobs.status === undefined ? "recent" : "jobs", jobs),
      activityUrl: (activity) => withQuery("activity", activity),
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
