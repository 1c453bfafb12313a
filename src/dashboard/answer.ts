import { QueueError } from "../errors.js";
import { act } from "./act.js";
import { activityPage } from "./activity-page.js";
import { jobPage } from "./job-page.js";
import { jobsPage } from "./jobs-page.js";
import { layout } from "./layout.js";
import { overviewPage } from "./overview-page.js";
import {
  type DashboardParts,
  type Page,
  type PageRequest,
  type Paths,
  type Place,
  statusOf,
} from "./request.js";
import { errorPage, messagePage, respond } from "./respond.js";
import { schedulesPage } from "./schedules-page.js";

/** What the sender of a request may do, and where errors are reported. */
export interface Asking {
  readonly mayAct: boolean;
  readonly onError: (error: unknown) => void;
}

/**
 * Answers a request that was authorized.
 *
 * A form is sent to the page that it stands on. After the action, the browser is redirected to the
 * same page, so that reloading repeats nothing.
 */
export async function answer(
  request: Request,
  parts: DashboardParts,
  { mayAct, onError }: Asking,
): Promise<Response> {
  const url = new URL(request.url);
  const query = url.searchParams;
  const paths = parts.pathsAt(url);
  const { place } = paths;
  const here = place && hereOf(paths, place, query);
  const send = (page: Page): Promise<Response> =>
    respond(page.status, layout(page, { paths, here, told: query.get("told") }));
  if (place === undefined) return send(noSuchPage(url.pathname, paths.begin));

  const page = { ...parts, paths, query, mayAct, now: new Date() };
  try {
    if (request.method !== "POST") return await send(await show(page, place));
    if (!mayAct) return await send(READ_ONLY);
    if (!isFromSameOrigin(request)) return await send(CROSS_SITE);
    query.set("told", await act(page, await readForm(request), place));
    const headers = { location: `?${query.toString()}`, "cache-control": "no-store" };
    return new Response(null, { status: 303, headers });
  } catch (error) {
    onError(error);
    return send(errorPage(error));
  }
}

const READ_ONLY = messagePage(403, "Not changed", "You can see everything, but change nothing.");

const CROSS_SITE = messagePage(
  403,
  "Not changed",
  "The request does not come from a page of this site. If it does, something between the browser and the app keeps its headers Sec-Fetch-Site and Origin back.",
);

const noSuchPage = (path: string, begin: string): Page =>
  messagePage(
    404,
    "No such page",
    `There is nothing at ${path}. The dashboard begins at ${begin}, its basePath.`,
  );

function show(request: PageRequest, place: Place): Promise<Page> {
  switch (place.page) {
    case "overview":
      return overviewPage(request);
    case "jobs":
      return jobsPage(request);
    case "job":
      return jobPage(request, place.id);
    case "activity":
      return activityPage(request);
    case "schedules":
      return schedulesPage(request);
  }
}

/** The link of the navigation that is marked as the present page. */
function hereOf(paths: Paths, place: Place, query: URLSearchParams): string {
  const status = place.page === "jobs" ? statusOf(query) : undefined;
  return status === undefined ? paths.to(place) : paths.toJobs({ status });
}

/** The largest form, in bytes. Our own forms contain the ids of a thousand jobs at most. */
const MAX_BYTES = 100_000;

/**
 * Reads the fields of a form. There are none if a body parser has read the request before.
 *
 * @throws {QueueError} `INVALID_OPTION` when the form is incomplete or too large.
 */
async function readForm({ body, bodyUsed }: Request): Promise<URLSearchParams> {
  if (body === null || bodyUsed) return new URLSearchParams();
  const reader = body.getReader();
  const decoder = new TextDecoder();
  let text = "";
  let bytes = 0;
  for (let part = await next(reader); part !== undefined; part = await next(reader)) {
    bytes += part.length;
    // The rest is not cancelled: that would close the connection before the answer is sent.
    if (bytes > MAX_BYTES) {
      const message = `The form is larger than ${MAX_BYTES} bytes. No page of the dashboard sends such a one.`;
      throw new QueueError("INVALID_OPTION", message);
    }
    text += decoder.decode(part, { stream: true });
  }
  return new URLSearchParams(text + decoder.decode());
}

async function next(reader: ReadableStreamDefaultReader<Uint8Array>) {
  const { value } = await reader.read().catch((cause: unknown) => {
    const message = "The form did not arrive whole. Send it again.";
    throw new QueueError("INVALID_OPTION", message, { cause });
  });
  return value;
}

/**
 * Tells whether a request comes from a page of the same origin. Otherwise another site could make
 * the browser of a signed-in operator act.
 *
 * Over HTTPS and on localhost, browsers say so in `Sec-Fetch-Site`. Without it, `Origin` must name
 * the requested host. A page cannot set these headers in a request to another origin. A request
 * with neither header is refused, since every current browser sends one.
 */
function isFromSameOrigin({ headers, url }: Request): boolean {
  const site = headers.get("sec-fetch-site");
  if (site !== null) return site === "same-origin";
  const origin = headers.get("origin");
  if (origin === null || !URL.canParse(origin)) return false;
  // Behind a proxy, the address may have another host than in the browser.
  const hosts = [headers.get("host"), headers.get("x-forwarded-host"), new URL(url).host];
  return hosts.includes(new URL(origin).host);
}
