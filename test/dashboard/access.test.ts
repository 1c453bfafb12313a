import { createQueue } from "drizzle-queue";
import { createDashboard, type DashboardOptions } from "drizzle-queue/dashboard";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { createEventSpy } from "../support/events.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { BASE_PATH, browse, formRequest, insertFinished, queue, readResponse } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const openDashboard = (options: Partial<DashboardOptions> = {}) =>
  createDashboard({
    queue,
    db: fixture.db,
    basePath: BASE_PATH,
    authorize: () => true,
    ...options,
  });
const getStatus = async (id: number | undefined) => (await fixture.job(id ?? 0))?.status;

describe("authorize", () => {
  test.each<[string, unknown]>([
    ["false", false],
    ["undefined", undefined],
    ["a user", { id: 1, isAdmin: true }],
    ["an unknown string", "yes"],
    ["a promise of false", Promise.resolve(false)],
  ])("denies all access if authorize returns %s", async (_, access) => {
    const [id] = await insertFinished(fixture, "failed", 1);
    const dashboard = openDashboard({ authorize: () => access as boolean });
    const requests = [
      ...["", `/jobs/${id}`, "/nothing", "/ui-1/script"].map(
        (path) => new Request(`https://a.b${BASE_PATH}${path}`),
      ),
      formRequest(`/jobs/${id}`, { action: "requeue", job: String(id) }, SAME_ORIGIN_HEADERS),
    ];
    for (const request of requests) {
      const { status, body, text } = await readResponse(await dashboard(request));
      expect({ status, text }).toEqual({
        status: 403,
        text: "Access denied You do not have permission to view this dashboard.",
      });
      expect(body).not.toContain("<nav");
    }
    expect(await getStatus(id)).toBe("failed");
  });

  test("sends the Response that authorize returns, such as a redirect", async () => {
    const response = new Response(null, { status: 302, headers: { location: "/sign-in" } });
    expect(
      await openDashboard({ authorize: async () => response })(new Request("https://a.b/")),
    ).toBe(response);
  });

  test("propagates an error thrown by authorize to the app", async () => {
    const authorize = () => Promise.reject(new Error("no session store"));
    await expect(
      openDashboard({ authorize })(new Request(`https://a.b${BASE_PATH}`)),
    ).rejects.toThrow("no session store");
  });

  test("'read-only' access allows viewing pages but not submitting forms", async () => {
    const [id] = await insertFinished(fixture, "failed", 1);
    const browser = browse(fixture, { authorize: () => "read-only" });
    for (const path of ["", "/jobs?status=failed", `/jobs/${id}`, "/schedules"]) {
      const { status, body } = await browser.get(path);
      expect(status).toBe(200);
      expect(body).not.toContain('method="post"');
    }
    const job = String(id);
    expect(await browser.post(`/jobs/${job}`, { action: "requeue", job })).toMatchObject({
      status: 403,
      text: expect.stringMatching(/^Action not allowed/),
    });
    expect(await getStatus(id)).toBe("failed");
  });
});

const SAME_ORIGIN_HEADERS = { "sec-fetch-site": "same-origin" };

describe("form submissions", () => {
  test.each<[string, Readonly<Record<string, string>>]>([
    ["from another site", { "sec-fetch-site": "cross-site", origin: "https://app.example" }],
    ["from another origin on the same site", { "sec-fetch-site": "same-site" }],
    ["with Sec-Fetch-Site: none", { "sec-fetch-site": "none" }],
    ["from another origin", { origin: "https://evil.example" }],
    ["from another port", { origin: "https://app.example:8443" }],
    ["from an opaque origin", { origin: "null" }],
    ["without Origin and Sec-Fetch-Site headers", {}],
  ])("the CSRF check rejects a form sent %s", async (_, headers) => {
    const [id] = await insertFinished(fixture, "failed", 1);
    const form = { action: "requeue", job: String(id) };
    const page = await readResponse(await openDashboard()(formRequest("/jobs", form, headers)));
    expect(page).toMatchObject({
      status: 403,
      text: expect.stringContaining("Cross-site request rejected"),
    });
    expect(await getStatus(id)).toBe("failed");
  });

  test.each<[Readonly<Record<string, string>>, RegExp]>([
    [
      { origin: "http://jobs.example:8080", host: "jobs.example" },
      /from jobs\.example:8080, but the app was asked for jobs\.example\. .*Host \$http_host;$/,
    ],
    [
      { origin: "http://jobs.example:8080", host: "app", "x-forwarded-host": "jobs.example" },
      /from jobs\.example:8080, but the app was asked for jobs\.example\./,
    ],
    [{ origin: "null" }, /Referrer-Policy/],
    [
      { "sec-fetch-site": "cross-site", origin: "https://other.example" },
      /not the dashboard.*own\.$/,
    ],
  ])("the CSRF check says why it rejects %o", async (headers, cause) => {
    const page = await readResponse(await openDashboard()(formRequest("/jobs", {}, headers)));
    expect(page).toMatchObject({ status: 403, text: expect.stringMatching(cause) });
  });

  test.each<[string, Readonly<Record<string, string>>]>([
    ["from the same origin", SAME_ORIGIN_HEADERS],
    ["from the same origin without Sec-Fetch-Site", { origin: "https://app.example" }],
    [
      "from the same origin behind a proxy",
      { origin: "https://jobs.example", host: "jobs.example" },
    ],
    [
      "from the same origin behind a proxy that rewrites Host",
      { origin: "https://jobs.example", host: "app", "x-forwarded-host": "jobs.example" },
    ],
  ])("the CSRF check accepts a form sent %s", async (_, headers) => {
    const [id] = await insertFinished(fixture, "failed", 1);
    const form = { action: "requeue", job: String(id) };
    const response = await openDashboard()(formRequest("/jobs?status=failed", form, headers));
    expect(response.status).toBe(303);
    expect(response.headers.get("location")).toBe("?status=failed&told=requeued-1");
    expect(await getStatus(id)).toBe("queued");
  });

  test("responds with 400 to an aborted request body, and reports no database error", async () => {
    const spy = createEventSpy();
    const observedQueue = createQueue({ jobs: queue.jobs, instrumentation: spy.listener });
    const body = new ReadableStream({ start: (form) => form.error(new Error("aborted")) });
    const init = { method: "POST", headers: SAME_ORIGIN_HEADERS, body, duplex: "half" } as const;
    const page = await readResponse(
      await openDashboard({ queue: observedQueue })(new Request(`https://a.b${BASE_PATH}`, init)),
    );
    expect(page).toMatchObject({
      status: 400,
      text: "Invalid request The form data was incomplete. Submit it again.",
    });
    expect(spy.all("statement.errored")).toEqual([]);
  });

  test("stops reading a request body at the size limit", async () => {
    let chunks = 0;
    const body = new ReadableStream({
      pull(form) {
        chunks += 1;
        if (chunks > 1_000) form.close();
        else form.enqueue(new TextEncoder().encode("job=1&".repeat(10_000)));
      },
    });
    const init = { method: "POST", headers: SAME_ORIGIN_HEADERS, body, duplex: "half" } as const;
    const page = await readResponse(
      await openDashboard()(new Request(`https://a.b${BASE_PATH}`, init)),
    );
    expect(page).toMatchObject({
      status: 400,
      text: expect.stringContaining("exceeds the size limit of 1000000 bytes"),
    });
    expect(chunks).toBeLessThan(30);
  });

  test("does not read a request body whose Content-Length exceeds the limit", async () => {
    const headers = { ...SAME_ORIGIN_HEADERS, "content-length": "1000001" };
    const init = { method: "POST", headers, body: new ReadableStream(), duplex: "half" } as const;
    expect((await openDashboard()(new Request(`https://a.b${BASE_PATH}`, init))).status).toBe(400);
  });

  test("does not redirect to another host when mounted at the root path", async () => {
    const dashboard = openDashboard({ basePath: "/" });
    const request = new Request("https://app.example//evil.example/jobs", {
      method: "POST",
      headers: SAME_ORIGIN_HEADERS,
    });
    expect((await dashboard(request)).status).toBe(404);
  });
});

test("response headers allow only the page's own style and script, and forbid framing and caching", async () => {
  const { headers, body } = await browse(fixture).get();
  const nonceOf = (tag: string, page = body): string =>
    `'nonce-${new RegExp(`<${tag} [^>]*nonce="([\\w-]{36})"`).exec(page)?.[1]}'`;
  expect(nonceOf("script", (await browse(fixture).get()).body)).not.toBe(nonceOf("script"));
  expect(headers.get("content-security-policy")?.split("; ")).toEqual([
    "default-src 'none'",
    `style-src ${nonceOf("link")}`,
    `script-src ${nonceOf("script")}`,
    "connect-src 'self'",
    "img-src 'self'",
    "base-uri 'none'",
    "frame-ancestors 'none'",
  ]);
  expect(headers.get("cache-control")).toBe("no-store");
  expect(body).not.toMatch(/ (style|on\w+)=/);
});

test("a browser may keep the script, unless a page of another release asked for it", async () => {
  const browser = browse(fixture);
  const [, url = ""] = /<script src="\.(.*?)"/.exec((await browser.get("/")).body) ?? [];
  const caching = async (path: string) => (await browser.get(path)).headers.get("cache-control");
  expect(await caching(url)).toBe("private, max-age=31536000, immutable");
  expect(await browser.get("/ui-0/script")).toMatchObject({ body: (await browser.get(url)).body });
  expect(await caching("/ui-0/script")).toBe("no-store");
  expect((await browser.get("/ui-0/constructor")).status).toBe(404);
});

test("responds with 405 to methods other than GET, HEAD and POST", async () => {
  const response = await openDashboard()(
    new Request(`https://a.b${BASE_PATH}`, { method: "DELETE" }),
  );
  expect([response.status, response.headers.get("allow")]).toEqual([405, "GET, HEAD, POST"]);
});

test.each<[string, object]>([
  ["without authorize", { authorize: undefined }],
  ["without a database", { db: undefined }],
  ["without basePath", { basePath: undefined }],
  ["with a relative basePath", { basePath: "admin" }],
  ["with a protocol-relative basePath", { basePath: "//evil.example/admin" }],
  ["with a basePath that browsers read as another host", { basePath: "/\\evil.example" }],
  ["with a basePath that normalizes to another host", { basePath: "/.//evil.example" }],
  ["with a query string in basePath", { basePath: "/admin?x" }],
  ["with an unknown option", { auth: () => true }],
  ["with a string for showPayloads", { showPayloads: "no" }],
  ["without a queue", { queue: undefined }],
])("createDashboard throws when called %s", (_, options) => {
  expect(() => openDashboard(options)).toThrow(expect.objectContaining({ code: "INVALID_OPTION" }));
});
