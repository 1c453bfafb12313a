import { once } from "node:events";
import { createServer, type RequestListener, request } from "node:http";
import { connect, createServer as createHttp2Server, type OutgoingHttpHeaders } from "node:http2";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { createDashboard, type DashboardOptions, nodeListener } from "drizzle-queue/dashboard";
import { Hono } from "hono";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { BASE_PATH, insertFinished, queue } from "./fixture.js";
import { TOO_LARGE_RESPONSE, UPLOADS, uploadThenRead } from "./upload.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const openDashboard = (authorize: DashboardOptions["authorize"] = () => true) =>
  createDashboard({ queue, db: fixture.db, basePath: BASE_PATH, authorize });

/** Runs an HTTP server on a free port until `use` settles. */
async function withServer(listener: RequestListener, use: (origin: string) => Promise<void>) {
  const server = createServer(listener).listen(0, "127.0.0.1");
  await once(server, "listening");
  try {
    await use(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  } finally {
    server.close();
    server.closeAllConnections();
  }
}

/** Sends a raw request that `fetch` would reject, and returns the response status. */
async function sendRawRequest(origin: string, method: string, path: string, host?: string) {
  const sent = request(origin, { method, path, ...(host && { headers: { host } }) }).end();
  const [response] = await once(sent, "response");
  return response.resume().statusCode;
}

/** Serves HTTP/2 on a free port, and connects a client. */
async function startHttp2Server(listener: ReturnType<typeof nodeListener>) {
  const server = createHttp2Server(listener).listen(0, "127.0.0.1");
  await once(server, "listening");
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const client = connect(origin);
  return {
    origin,
    server,
    client,
    async ask(headers: OutgoingHttpHeaders, body?: string) {
      const stream = client.request(headers, { endStream: body === undefined });
      if (body !== undefined) stream.end(body);
      const [response] = await once(stream, "response");
      return { status: response[":status"], body: await text(stream) };
    },
    [Symbol.dispose]() {
      client.destroy();
      server.close();
    },
  };
}

describe("on node:http2", () => {
  test("serves dashboard pages and accepts same-origin form submissions", async () => {
    const [id] = await insertFinished(fixture, "failed", 1);
    using http2 = await startHttp2Server(nodeListener(openDashboard()));
    const path = { ":path": `${BASE_PATH}/jobs?status=failed` };
    expect(await http2.ask(path)).toEqual({
      status: 200,
      body: expect.stringContaining(`/jobs/${id}"`),
    });
    expect(await http2.ask({ ...path, ":method": "HEAD" })).toEqual({ status: 200, body: "" });
    const form = { ":method": "POST", "content-type": "application/x-www-form-urlencoded" };
    const send = (origin: string) =>
      http2.ask({ ...path, ...form, origin }, `action=requeue&job=${id}`);
    expect(await send("http://other.example")).toMatchObject({ status: 403 });
    expect(await send(http2.origin)).toMatchObject({ status: 303 });
    expect((await fixture.job(id ?? 0))?.status).toBe("queued");
  });

  test("sends a response without a body, such as the 204 that ends a job's event stream", async () => {
    using http2 = await startHttp2Server(
      nodeListener(async () => new Response(null, { status: 204 })),
    );
    expect(await http2.ask({ ":path": "/" })).toEqual({ status: 204, body: "" });
  });

  test.each(["before", "after"])(
    "cancels an event stream if the client disconnects %s the response starts",
    async (when) => {
      const [responseGate, cancelled] = [createGate(), createGate()];
      const body = new ReadableStream({
        start: (events) => events.enqueue(Buffer.from(":\n\n")),
        cancel: cancelled.open,
      });
      const response = new Response(body, { headers: { "content-type": "text/event-stream" } });
      using http2 = await startHttp2Server(
        nodeListener(() => responseGate.opened.then(() => response)),
      );
      const stream = http2.client.request({ ":path": "/" });
      const [, outgoing] = await once(http2.server, "request");
      if (when === "after") {
        responseGate.open();
        await once(stream, "data");
      }
      stream.destroy();
      await once(outgoing, "close");
      responseGate.open();
      await expect(cancelled.opened).resolves.toBeUndefined();
    },
  );
});

describe("on node:http", () => {
  test("responds with 400 to a malformed request, and logs nothing", async () => {
    const console = vi.spyOn(globalThis.console, "error").mockReturnValue();
    await withServer(nodeListener(openDashboard()), async (origin) => {
      expect(await sendRawRequest(origin, "TRACE", BASE_PATH)).toBe(400);
      expect(await sendRawRequest(origin, "OPTIONS", "*")).toBe(400);
      expect(await sendRawRequest(origin, "GET", BASE_PATH, "a b")).toBe(400);
      expect(await sendRawRequest(origin, "GET", BASE_PATH, "name@localhost")).toBe(400);
    });
    expect(console).not.toHaveBeenCalled();
    console.mockRestore();
  });

  test("serves dashboard pages and accepts form submissions from the same origin", async () => {
    const [id] = await insertFinished(fixture, "failed", 1);
    await withServer(nodeListener(openDashboard()), async (origin) => {
      const page = await fetch(`${origin}${BASE_PATH}/jobs?status=failed`);
      expect(page.headers.get("content-security-policy")).toContain("default-src 'none'");
      expect(await page.text()).toContain(`/jobs/${id}"`);
      const sent = await fetch(`${origin}${BASE_PATH}/jobs?status=failed`, {
        method: "POST",
        headers: { origin },
        body: new URLSearchParams({ action: "requeue", job: String(id) }),
      });
      expect(sent.url).toBe(`${origin}${BASE_PATH}/jobs?status=failed&told=requeued-1`);
      expect(sent.status).toBe(200);
      const crossOrigin = { method: "POST", headers: { origin: "http://evil.example" } };
      expect((await fetch(`${origin}${BASE_PATH}`, crossOrigin)).status).toBe(403);
    });
    expect((await fixture.job(id ?? 0))?.status).toBe("queued");
  });

  test("reads forms and refuses uploads without ReadableStream.from, as on Bun", async () => {
    const from = vi.spyOn(ReadableStream, "from").mockImplementation(() => {
      throw new TypeError("ReadableStream.from is not a function");
    });
    onTestFinished(() => from.mockRestore());
    await withServer(nodeListener(openDashboard()), async (origin) => {
      const sent = { method: "POST", headers: { origin }, body: "action=pause-queue&name=mails" };
      expect((await fetch(origin + BASE_PATH, sent)).url).toContain("told=paused");
      const how = { isChunked: false, connection: "close" };
      expect(await uploadThenRead(origin + BASE_PATH, how)).toMatch(TOO_LARGE_RESPONSE);
    });
  });

  test("responds with 400 to a 20 MB form instead of dropping the connection", async () => {
    await withServer(nodeListener(openDashboard()), async (origin) => {
      const body = `action=requeue&job=${"1".repeat(20_000_000)}`;
      const sent = { method: "POST", headers: { origin }, body };
      const response = await fetch(`${origin}${BASE_PATH}`, sent);
      expect(response.status).toBe(400);
      expect(await response.text()).toContain("exceeds the size limit of 1000000 bytes");
    });
  });

  test.each(UPLOADS)("a client that sends all of a 50 MB form first gets 400: %o", async (how) => {
    await withServer(nodeListener(openDashboard()), async (origin) => {
      expect(await uploadThenRead(origin + BASE_PATH, how)).toMatch(TOO_LARGE_RESPONSE);
    });
  });

  test("a client that is denied access gets that response after a 50 MB form", async () => {
    await withServer(nodeListener(openDashboard(() => false)), async (origin) => {
      const how = { isChunked: false, connection: "close" };
      expect(await uploadThenRead(origin + BASE_PATH, how)).toMatch(/^HTTP.1.1 403 .*<.html>/s);
    });
  });

  test("a client that waits after its headers gets the whole 400 page", async () => {
    await withServer(nodeListener(openDashboard()), async (origin) => {
      const headers = { origin, "content-length": 50_000_000 };
      const sent = request(origin + BASE_PATH, { method: "POST", headers });
      sent.flushHeaders();
      const [response] = await once(sent, "response");
      expect(await text(response)).toContain("exceeds the size limit");
      sent.destroy();
    });
  });

  test("the size of a form that a body parser has read is that of its fields", async () => {
    const [id] = await insertFinished(fixture, "failed", 1);
    const listener = nodeListener(openDashboard());
    const body = { action: "requeue", job: String(id) };
    const parsed: RequestListener = (request, response) => {
      request.resume().once("end", () => listener(Object.assign(request, { body }), response));
    };
    await withServer(parsed, async (origin) => {
      const sent = { method: "POST", headers: { origin }, body: " ".repeat(1_000_001) };
      expect((await fetch(origin + BASE_PATH, sent)).url).toContain("told=requeued-1");
    });
  });

  test("authorize receives the original URL, and its response keeps every Set-Cookie header", async () => {
    const requestedUrls: string[] = [];
    const authorize = (request: Request) => {
      requestedUrls.push(request.url);
      const headers = new Headers([["location", "/sign-in"]]);
      for (const cookie of ["a=1; Path=/", "b=2"]) headers.append("set-cookie", cookie);
      return new Response(null, { status: 302, headers });
    };
    const listener = nodeListener(openDashboard(authorize));
    // Like Express, strip the mount path from `url` and keep it in `originalUrl`.
    const mounted: RequestListener = (request, response) =>
      listener(Object.assign(request, { originalUrl: request.url, url: "/" }), response);
    await withServer(mounted, async (origin) => {
      const response = await fetch(`${origin}${BASE_PATH}/jobs`, { redirect: "manual" });
      expect(response.headers.getSetCookie()).toEqual(["a=1; Path=/", "b=2"]);
      expect(requestedUrls).toEqual([`${origin}${BASE_PATH}/jobs`]);
    });
  });

  test("uses request.body if a body parser has already consumed the form", async () => {
    const ids = await insertFinished(fixture, "failed", 3);
    const listener = nodeListener(openDashboard());
    // Express parses a field that is repeated many times into an object.
    const body = { action: "requeue", job: { 0: String(ids[0]), 1: String(ids[1]) } };
    const parsed: RequestListener = (request, response) => {
      request.resume().once("end", () => listener(Object.assign(request, { body }), response));
    };
    await withServer(parsed, async (origin) => {
      const sent = { method: "POST", headers: { origin }, body: "action=requeue" };
      const response = await fetch(`${origin}${BASE_PATH}/jobs?status=failed`, sent);
      expect(response.url).toContain("told=requeued-2");
    });
  });

  test("explains the problem if middleware consumed the form without setting request.body", async () => {
    const listener = nodeListener(openDashboard());
    const parsed: RequestListener = (request, response) => {
      request.resume().once("end", () => listener(request, response));
    };
    await withServer(parsed, async (origin) => {
      const body = new URLSearchParams({ action: "pause-queue", name: "mails" });
      const response = await fetch(`${origin}${BASE_PATH}`, {
        method: "POST",
        headers: { origin },
        body,
      });
      expect(response.status).toBe(400);
      expect(await response.text()).toContain("before body parsers");
    });
  });

  test("passes an authorize error to Express's next(), or else logs it and responds with 500", async () => {
    const error = new Error("no session store");
    const listener = nodeListener(openDashboard(() => Promise.reject(error)));
    const errors: unknown[] = [];
    const withNext: RequestListener = (request, response) =>
      listener(request, response, (thrown) => {
        errors.push(thrown);
        response.end("told");
      });
    await withServer(withNext, async (origin) => {
      expect(await (await fetch(`${origin}${BASE_PATH}`)).text()).toBe("told");
      expect(errors).toEqual([error]);
    });
    const console = vi.spyOn(globalThis.console, "error").mockReturnValue();
    await withServer(listener, async (origin) => {
      expect((await fetch(`${origin}${BASE_PATH}`)).status).toBe(500);
    });
    expect(console).toHaveBeenCalledExactlyOnceWith("drizzle-queue could not handle a request:", {
      name: "Error",
      message: "no session store",
    });
    console.mockRestore();
  });
});

test("a single Hono route serves all pages", async () => {
  const dashboard = openDashboard();
  const app = new Hono().all(`${BASE_PATH}/*`, (context) => dashboard(context.req.raw));
  for (const path of ["", "/jobs", "/schedules"])
    expect((await app.request(`${BASE_PATH}${path}`)).status).toBe(200);
  const form = { method: "POST", headers: { "sec-fetch-site": "same-origin" } };
  const body = new URLSearchParams({ action: "pause-queue", name: "mails" });
  expect((await app.request(BASE_PATH, { ...form, body })).status).toBe(303);
});
