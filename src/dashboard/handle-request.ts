/** Routes a request to a page or an action, with CSRF checks and security headers. */

import { explainJobAsQueue } from "../admin/job-as-queue.js";
import { eventError } from "../base/event-error.js";
import { isPermissionDenied } from "../db/errors/sql-errors.js";
import { describeDefinitionError, isDefinitionError } from "../enqueue/definition-errors.js";
import { isQueueError, type QueueError, usageError } from "../errors.js";
import { InterruptedChange } from "../operator/bulk/carry-out.js";
import { userFacingMessage } from "../operator/text/format.js";
import { notEnabledPage, performAction } from "./actions/actions.js";
import { offerAgain } from "./actions/offer-again.js";
import { assertNoBlankFilter, previewBulkAction } from "./actions/select-jobs.js";
import {
  addFormTokens,
  noResultPage,
  type Submission,
  submitOnce,
  takeToken,
  withResumeForm,
} from "./actions/submit-once.js";
import { definitionsPage } from "./definitions/definitions-page.js";
import { schedulesPage } from "./definitions/schedules-page.js";
import { editPayloadForm } from "./forms/edit-payload-form.js";
import { enqueueForm } from "./forms/enqueue-form.js";
import { type JsonForm, maxJsonFormBytes, showForm, submitForm } from "./forms/json-form.js";
import { sendForm } from "./forms/send-form.js";
import { isJobList, pinRelativeTimes, withFilterForm } from "./jobs/filter-form.js";
import { jobsPage, recentJobsPage } from "./jobs/jobs-page.js";
import { isMentionsPage, mentionsPage } from "./jobs/mentions-section.js";
import { searchListUrl } from "./jobs/read-search.js";
import { searchPage } from "./jobs/search-page.js";
import { limitsPage } from "./limits/limits-page.js";
import { activityPage } from "./overview/activity-page.js";
import { overviewPage, queuesPage } from "./overview/overview-page.js";
import {
  type DashboardDeps,
  type FormName,
  getQueryParam,
  type Page,
  type PageRequest,
  parseJobId,
  type Route,
} from "./request.js";
import { jobPage } from "./run/job-page.js";
import { html, type Markup, markupToString } from "./ui/html.js";
import { encodeResults, layout } from "./ui/layout.js";
import { messagePage } from "./ui/widgets.js";
import { workersPage } from "./workers/workers-page.js";

/**
 * Handles an authorized request.
 *
 * Forms post to the page that contains them. After the action, the browser is redirected back to
 * that page, so a reload does not repeat the action (Post/Redirect/Get).
 */
export async function handleRequest(
  request: Request,
  deps: DashboardDeps,
  mayAct: boolean,
  onError: (error: unknown) => void,
): Promise<Response> {
  const url = new URL(request.url);
  const query = url.searchParams;
  const paths = deps.getPaths(url);
  const { route } = paths;
  const currentLink = route && paths.to(route.page === "jobs" ? { page: "recent" } : route);
  const navigation = {
    paths,
    currentLink,
    mayAct,
    app: deps.app,
    defined: deps.defined,
    hasDefinitions: deps.definitions.size > 0,
    isPosted: request.method === "POST",
  };
  const send = async (page: Page | Response, token?: string): Promise<Response> =>
    page instanceof Response
      ? page
      : respond(page.status, (nonce) =>
          addFormTokens(
            layout(page, nonce, { ...navigation, encodedResults: query.get("told") }),
            token,
          ),
        );
  if (route === undefined) {
    const text = `There is no page at ${url.pathname}. The dashboard is mounted at ${paths.basePath} (its basePath).`;
    return send(messagePage(404, "Page not found", text));
  }

  if (route.page === "job" && route.id === 0) return send(INVALID_JOB_ID_PAGE);
  const isRefresh = request.headers.has("x-live-refresh");
  const shownAtMs = Number(request.headers.get("x-live-refresh"));
  const page = { ...deps, paths, query, mayAct, isRefresh, shownAtMs, now: new Date() };
  let form = new URLSearchParams();
  try {
    const denied = checkAccess(request, page, route);
    if (denied !== undefined) return await send(denied);
    if (request.method !== "POST")
      return await send(await addQueueHint(page, await renderRoute(page, route)));
    if (isFormName(route.page))
      return await send(await postJsonForm(request, page, route.page, onError));
    query.delete("told");
    pinRelativeTimes(page);
    form = await readForm(request, MAX_FORM_BYTES);
    const token = takeToken(form);
    // A confirmation page inherits the token, so reaching it twice does not permit two actions.
    return await send(await postAction(page, route, { form, token, onError }), token);
  } catch (error) {
    onError(error);
    const explained = withResumeForm(
      errorPage(error, describeEffect(request, page, form, error)),
      form,
    );
    return send(offerAgain(withFilterForm(explained, page, error), page, form));
  }
}

/** Names a job's queue, if the filter gave the job's name as a queue. */
async function addQueueHint(from: PageRequest, page: Page | Response): Promise<Page | Response> {
  const name = getQueryParam(from.query, "queue");
  if (!name || page instanceof Response || page.hasJobs) return page;
  const hint = await explainJobAsQueue(from.db, from.appQueue, name);
  return hint ? { ...page, content: html`<p class="remark">${hint}</p>${page.content}` } : page;
}

const redirect = (location: string): Response =>
  new Response(null, { status: 303, headers: { location, "cache-control": "no-store" } });

const NO_RESULT = encodeResults(["no_result"]);

async function postAction(
  page: PageRequest,
  route: Route,
  submission: Submission,
): Promise<Page | Response> {
  const { form, token } = submission;
  // A script sends no token, and expects its request to act.
  if (token === undefined) assertNoBlankFilter(page.query, form);
  const preview = token === undefined ? undefined : await previewBulkAction(page, form, route);
  const result =
    preview ??
    (await submitOnce(page, submission, () => performAction(page, form, route))) ??
    noResultPage(form) ??
    NO_RESULT;
  if (typeof result === "object")
    return result.status === 409 ? offerAgain(result, page, form) : result;
  page.query.set("told", result);
  return redirect(`?${page.query.toString()}`);
}

const FORMS = { enqueue: enqueueForm, send: sendForm, "edit-payload": editPayloadForm } as const;
const isFormName = (page: string): page is FormName => Object.hasOwn(FORMS, page);

async function postJsonForm(
  request: Request,
  page: PageRequest,
  name: FormName,
  onError: (error: unknown) => void,
): Promise<Page | Response> {
  const form = FORMS[name](page);
  const texts = await readForm(request, maxJsonFormBytes(page.appQueue.maxPayloadBytes));
  const report = (error: unknown): string => {
    onError(error);
    return describeError(error, UNCONFIRMED);
  };
  const submission = { form: texts, token: takeToken(texts), onError };
  const submit: JsonForm["submit"] = async (...input) =>
    (await submitOnce(page, submission, () => form.submit(...input))) ??
    `${form.backUrl}?told=${NO_RESULT}`;
  const outcome = await submitForm(form, texts, report, submit);
  return typeof outcome === "string" ? redirect(outcome) : outcome;
}

/** Returns an error page if the user may not open this form, or submit this request. */
function checkAccess(
  request: Request,
  pageRequest: PageRequest,
  { page }: Route,
): Page | undefined {
  const { mayAct, allow, showPayloads } = pageRequest;
  const isPost = request.method === "POST";
  if (!mayAct && (isPost || isFormName(page))) return READ_ONLY_ERROR_PAGE;
  if (isPost && !isFromSameOrigin(request)) return crossSitePage(request);
  if (!showPayloads && searchesPayloads(pageRequest)) return HIDDEN_PAYLOADS_PAGE;
  return isFormName(page) && !allow.has(page) ? notEnabledPage(page) : undefined;
}

/** Which jobs match would reveal their payloads, one guess at a time. */
const searchesPayloads = (request: PageRequest): boolean =>
  getQueryParam(request.query, "where") !== undefined;

const INVALID_JOB_ID_PAGE = messagePage(404, "Job not found", "A job id is a positive integer.");

const READ_ONLY_ERROR_PAGE = messagePage(403, "Action not allowed", "You have read-only access.");

const HIDDEN_PAYLOADS_PAGE = messagePage(
  403,
  "Payloads are hidden",
  "Filtering by payload requires the showPayloads option of createDashboard().",
);

const PAGES = {
  overview: overviewPage,
  recent: recentJobsPage,
  search: searchPage,
  jobs: jobsPage,
  definitions: definitionsPage,
  activity: activityPage,
  "all-queues": queuesPage,
  workers: workersPage,
  limits: limitsPage,
  schedules: schedulesPage,
} as const;

async function renderRoute(request: PageRequest, route: Route): Promise<Page | Response> {
  if (isJobList(request) && request.query.has("q")) return redirect(searchListUrl(request));
  if (pinRelativeTimes(request)) return redirect(`?${request.query.toString()}`);
  if (route.page === "job") return jobPage(request, parseJobId(route.id));
  if (isMentionsPage(request)) return mentionsPage(request);
  if (isFormName(route.page)) return showForm(FORMS[route.page](request));
  const page = await PAGES[route.page](request);
  return typeof page === "string" ? redirect(page) : page;
}

/** Maximum size of the body of an action's form, which contains up to 100,000 encoded job ids. */
const MAX_FORM_BYTES = 1_000_000;

const [PLUS, SPACE] = [0x2b, 0x20];

const formTooLarge = (maxBytes: number): QueueError =>
  usageError(`The form exceeds the size limit of ${maxBytes} bytes.`);

/**
 * Reads the form fields. Returns none if a body parser has already consumed the request.
 *
 * @throws {QueueError} `INVALID_OPTION` if the form is incomplete or too large.
 */
async function readForm(
  { body, bodyUsed, headers }: Request,
  maxBytes: number,
): Promise<URLSearchParams> {
  if (body === null || bodyUsed) return new URLSearchParams();
  if (Number(headers.get("content-length")) > maxBytes) throw formTooLarge(maxBytes);
  const reader = body.getReader();
  // Bytes are outside the heap, which the text of a form that will be refused could exhaust.
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  for (let chunk = await readChunk(reader); chunk !== undefined; chunk = await readChunk(reader)) {
    bytes += chunk.length;
    // Do not cancel the stream: that would close the connection before the response is sent.
    if (bytes > maxBytes) throw formTooLarge(maxBytes);
    chunks.push(chunk);
  }
  const decoder = new TextDecoder();
  // Node's `URLSearchParams` takes 32 bytes of heap for each "+" that it turns into a space.
  const decode = (chunk: Uint8Array): string =>
    decoder.decode(
      chunk.map((byte) => (byte === PLUS ? SPACE : byte)),
      { stream: true },
    );
  const text = chunks.map(decode).join("");
  return new URLSearchParams(text + decoder.decode());
}

async function readChunk(
  reader: ReadableStreamDefaultReader<Uint8Array>,
): Promise<Uint8Array | undefined> {
  const { value } = await reader.read().catch((cause: unknown) => {
    throw usageError("The form data was incomplete. Submit it again.", { cause });
  });
  return value;
}

/**
 * CSRF check: returns true if the request comes from a page of the same origin.
 *
 * Browsers send `Sec-Fetch-Site` over HTTPS and on localhost. Without it, `Origin` must match the
 * requested host. A page cannot forge either header in a cross-origin request. A request with
 * neither is rejected, since every current browser sends at least one.
 */
function isFromSameOrigin({ headers, url }: Request): boolean {
  const site = headers.get("sec-fetch-site");
  if (site !== null) return site === "same-origin";
  const origin = headers.get("origin");
  if (origin === null || !URL.canParse(origin)) return false;
  // Behind a proxy, the host in the request URL may differ from the one in the browser.
  const hosts = [headers.get("host"), headers.get("x-forwarded-host"), new URL(url).host];
  return hosts.includes(new URL(origin).host);
}

const PROXY_ADVICE =
  "If both are this dashboard, make your proxy pass on the browser's host and port, in Host or X-Forwarded-Host. In nginx: proxy_set_header Host $http_host;";

/** Says which check of {@link isFromSameOrigin} failed, since a proxy is the usual cause. */
function crossSitePage({ headers, url }: Request): Page {
  const origin = headers.get("origin") ?? "";
  const host = headers.get("x-forwarded-host") ?? headers.get("host") ?? new URL(url).host;
  const proxyFault = URL.canParse(origin)
    ? `The form came from ${new URL(origin).host}, but the app was asked for ${host}. ${PROXY_ADVICE}`
    : "The request does not say where the form came from. Check that no proxy strips the Origin header, or sets Referrer-Policy to no-referrer.";
  const cause = headers.has("sec-fetch-site") ? "The form is not the dashboard's own." : proxyFault;
  return messagePage(403, "Action not allowed", `Cross-site request rejected. ${cause}`);
}

/** Builds an HTML response whose headers forbid framing, caching and any script but ours. */
export function respond(status: number, render: (nonce: string) => Markup): Response {
  const nonce = crypto.randomUUID();
  // The policy omits "form-action", which browsers also apply to redirects. A form submitted after
  // the session has expired redirects to the sign-in page, which may be on another origin.
  const policy = [
    "default-src 'none'",
    `style-src 'nonce-${nonce}'`,
    `script-src 'nonce-${nonce}'`,
    "connect-src 'self'",
    "img-src 'self'",
    "base-uri 'none'",
    "frame-ancestors 'none'",
  ];
  const headers = {
    "content-type": "text/html; charset=utf-8",
    "content-security-policy": policy.join("; "),
    "cache-control": "no-store",
    // With "no-referrer", forms would be sent with `Origin: null`, which can fail the CSRF check.
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
  };
  return new Response(markupToString(render(nonce)), { status, headers });
}

/** Operator-facing explanations for SQLSTATEs and network error codes. */
const ERROR_EXPLANATIONS: readonly (readonly [RegExp, string])[] = [
  [/^(42501|28\w{3})$/, "The database denied access to the role that this app connects as."],
  [/^57014$/, "A database statement timed out."],
  [/^53\w{3}$/, "The database is out of connections or memory."],
  [/^(08\w{3}|57P\w{2}|E[A-Z]+|CONNECT\w+)$/, "The database could not be reached."],
];

const UNCONFIRMED = "No changes were confirmed.";

/** A page that fails to load may be the one that reports an action, and a form may be a repeat. */
function describeEffect(
  { method }: Request,
  { tables }: PageRequest,
  form: URLSearchParams,
  error: unknown,
): string {
  if (method !== "POST") return "";
  if (form.get("action") === "set-throttle" && isPermissionDenied(error))
    return `Have the table owner run: grant insert on "${tables.schema}"."${tables.prefix}limits" to <role>;`;
  return form.has("preview") ? "Some of the jobs may have been changed." : UNCONFIRMED;
}

function errorPage(error: unknown, effect: string): Page {
  if (error instanceof InterruptedChange)
    return messagePage(
      503,
      "Action interrupted",
      `${error.message} ${describeError(error.cause, "")}`,
    );
  if (isQueueError(error, "INVALID_OPTION"))
    return messagePage(400, "Invalid request", userFacingMessage(error));
  if (isDefinitionError(error))
    return messagePage(500, "Error in the app", describeDefinitionError(error));
  const title = isQueueError(error) ? "Queue unavailable" : "Database error";
  return messagePage(503, title, describeError(error, effect));
}

/**
 * Database errors show only their code, because their messages may reveal hosts, roles and values.
 * This library's own error messages are safe to show.
 */
function describeError(error: unknown, effect: string): string {
  if (isQueueError(error)) return error.message;
  const { code } = eventError(error);
  const meaning = ERROR_EXPLANATIONS.find(([codes]) => code !== undefined && codes.test(code))?.[1];
  return `${meaning ?? "The database request failed."} ${effect} ${code === undefined ? "" : `Error code: ${code}.`}`;
}
