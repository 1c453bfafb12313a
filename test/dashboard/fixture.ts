import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createDashboard, type DashboardOptions } from "drizzle-queue/dashboard";
import { z } from "zod";
import type { Fixture } from "../support/fixture.js";

const payload = z.unknown();

/** Job definitions shared by the dashboard tests. */
export const queue = createQueue({
  jobs: defineJobs({
    report: defineJob({ payload }),
    mail: defineJob({ payload, queue: "mails" }),
  }),
});

export interface PageResponse {
  readonly status: number;
  readonly headers: Headers;
  readonly body: string;
  /** The text of the `<main>` element, without tags or tooltips, and with whitespace collapsed. */
  readonly text: string;
}

/** A minimal client that calls the dashboard's request handler in process. */
export interface Browser {
  get(path?: string, headers?: Record<string, string>): Promise<PageResponse>;
  /** Submits a form to `path`, and follows the redirect. */
  post(path: string, fields: Readonly<Record<string, string>>): Promise<PageResponse>;
}

const ORIGIN = "https://app.example";
export const BASE_PATH = "/admin/queue";

/** The headers with which a live page refreshes itself. */
export const REFRESH_HEADERS = { "x-live-refresh": "1" };

/** Creates a dashboard on the fixture's database, and returns a client for it. */
export function browse(fixture: Fixture, options: Partial<DashboardOptions> = {}): Browser {
  const dashboard = createDashboard({
    queue,
    db: fixture.db,
    basePath: BASE_PATH,
    authorize: () => true,
    ...options,
  });
  const get = async (path = "", headers = {}): Promise<PageResponse> =>
    readResponse(await dashboard(new Request(`${ORIGIN}${BASE_PATH}${path}`, { headers })));
  return {
    get,
    async post(path, fields) {
      const request = formRequest(path, fields, { "sec-fetch-site": "same-origin" });
      const response = await dashboard(request);
      const location = response.headers.get("location");
      if (response.status !== 303 || location === null) return readResponse(response);
      return readResponse(await dashboard(new Request(new URL(location, request.url))));
    },
  };
}

/** Builds a form POST. `headers` supplies the headers for the CSRF check, such as Origin. */
export const formRequest = (
  path: string,
  fields: Readonly<Record<string, string>>,
  headers: Readonly<Record<string, string>>,
): Request =>
  new Request(`${ORIGIN}${BASE_PATH}${path}`, {
    method: "POST",
    headers,
    body: new URLSearchParams(fields),
  });

export async function readResponse(response: Response): Promise<PageResponse> {
  const body = await response.text();
  const main = body.slice(body.indexOf("<main"), body.indexOf("</main>"));
  return {
    status: response.status,
    headers: response.headers,
    body,
    text: main
      .replaceAll(/<title>.*?<\/title>/g, "")
      .replaceAll(/<[^>]*>/g, " ")
      .replaceAll(/\s+/g, " ")
      .trim(),
  };
}

/** Inserts finished jobs, most recently finished first, and returns their ids. */
export async function insertFinished(
  fixture: Fixture,
  outcome: "done" | "failed" | "cancelled",
  count: number,
): Promise<readonly number[]> {
  const rows = await fixture.rows<{ id: number }>(
    `insert into queue_jobs (queue, name, payload, status, outcome, attempts, finished_at, last_error)
     select 'default', 'report', '{"secret":"marker"}', $1, $1, 3, now() - n * interval '1 minute', 'Error: no paper'
     from generate_series(1, $2::int) as n returning id::int as id`,
    [outcome, count],
  );
  return rows.map(({ id }) => id);
}

/** Resolves a link on the page at `path` to a path below {@link BASE_PATH}. */
export function resolveLink(path: string, href: string): string {
  const { pathname, search } = new URL(href.replaceAll("&amp;", "&"), ORIGIN + BASE_PATH + path);
  return pathname.slice(BASE_PATH.length) + search;
}

/** Loads every page that links lead to, by path. */
export async function crawl(
  browser: Browser,
  ...starts: string[]
): Promise<Map<string, PageResponse>> {
  const paths = new Set(["/", ...starts]);
  const pages = new Map<string, PageResponse>();
  for (const path of paths) {
    const page = await browser.get(path);
    pages.set(path, page);
    for (const [, href = ""] of page.body.matchAll(/<a [^>]*href="([^"]*)"/g))
      paths.add(resolveLink(path, href));
  }
  return pages;
}

/** The hidden fields of the first form that contains `text`. */
export function hiddenFields({ body }: PageResponse, text: string): Record<string, string> {
  const form = body.match(/<form.*?<\/form>/gs)?.find((each) => each.includes(text)) ?? "";
  const fields = [...form.matchAll(/type="hidden" name="(\w+)" value="([^"]*)"/g)];
  return Object.fromEntries(fields.map((match) => match.slice(1)));
}
