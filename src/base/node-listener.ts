/** Adapts a Fetch API request handler to `node:http`. */

import { eventError } from "./event-error.js";
import { isObject } from "./options.js";

/** A Fetch API request handler, such as the dashboard or a drain endpoint. */
export type RequestHandler = (request: Request) => Promise<Response>;

/**
 * The subset of a `node:http` request that the listener uses. Express keeps the full path in
 * `originalUrl`.
 */
export interface NodeRequest extends AsyncIterable<Uint8Array> {
  readonly method?: string | undefined;
  readonly url?: string | undefined;
  readonly originalUrl?: string | undefined;
  readonly headers: Readonly<Record<string, string | string[] | undefined>>;
  readonly socket: object;
  /** The form fields, if a body parser (Express, NestJS) has already consumed the request body. */
  readonly body?: unknown;
}

/** The subset of a `node:http` response that the listener uses. */
export interface NodeResponse {
  statusCode: number;
  setHeader(name: string, value: string | string[]): unknown;
  end(body?: Uint8Array): unknown;
  /**
   * Writes one chunk of the body. Needed only for streaming responses, such as server-sent events.
   */
  write?(part: Uint8Array): unknown;
  once?(event: "close", listener: () => void): unknown;
  /** Whether the client has disconnected. */
  readonly destroyed?: boolean | undefined;
}

/** The subset of a `node:http2` response that the listener uses. */
interface Http2Response extends Omit<NodeResponse, "end"> {
  end(): unknown;
  end(body: Uint8Array): unknown;
  /** In HTTP/2, only the stream shows whether the client has disconnected. */
  readonly stream: { readonly destroyed: boolean };
}

type OutgoingResponse = NodeResponse | Http2Response;

/**
 * Mounts a dashboard or a drain in a `node:http` or `node:http2` server, or in a framework built on
 * them, such as Express.
 *
 * If `authorize` throws, the error is passed to Express. Without Express, the listener responds
 * with status 500 and logs the error to the console.
 *
 * @example
 * createServer(nodeListener(dashboard)).listen(3000);
 */
export function nodeListener(handler: RequestHandler) {
  return (
    incoming: NodeRequest,
    outgoing: OutgoingResponse,
    forwardError?: (error: unknown) => void,
  ): void => {
    respond(handler, incoming, outgoing).catch((error: unknown) => {
      if (forwardError !== undefined) return forwardError(error);
      // oxlint-disable-next-line no-console -- There is no error handler, and an unhandled rejection would crash the process.
      console.error("drizzle-queue could not handle a request:", eventError(error));
      outgoing.statusCode = 500;
      outgoing.end();
    });
  };
}

async function respond(
  handler: RequestHandler,
  incoming: NodeRequest,
  outgoing: OutgoingResponse,
): Promise<void> {
  const request = toRequest(incoming);
  if (request === undefined) {
    outgoing.statusCode = 400;
    outgoing.end();
    return;
  }
  const response = await handler(request);
  outgoing.statusCode = response.status;
  for (const [name, value] of response.headers) outgoing.setHeader(name, value);
  // `Headers` yields each cookie separately, so the loop above keeps only the last cookie.
  const cookies = response.headers.getSetCookie();
  if (cookies.length > 0) outgoing.setHeader("set-cookie", cookies);
  const isEventStream = response.headers.get("content-type")?.startsWith("text/event-stream");
  if (isEventStream && response.body !== null) return streamBody(response.body, outgoing);
  const body = new Uint8Array(await response.arrayBuffer());
  if (response.status >= 400 && isUploading(request, incoming))
    await refuseUpload(body, incoming, outgoing);
  else outgoing.end(body);
}

const isUploading = ({ body }: Request, incoming: NodeRequest): boolean =>
  body !== null && "complete" in incoming && !incoming.complete;

/**
 * Sends the whole response at once, but ends it only after discarding the rest of the request.
 * Browsers read no response until they have sent everything, and would see a reset connection.
 */
async function refuseUpload(
  body: Uint8Array,
  incoming: NodeRequest,
  outgoing: OutgoingResponse,
): Promise<void> {
  if (outgoing.write === undefined) return void outgoing.end(body);
  outgoing.setHeader("content-length", String(body.length));
  outgoing.write(body);
  // Other clients stop sending once they have the response. The server's timeouts limit the wait.
  await toStream(incoming)
    .pipeTo(new WritableStream())
    .catch(() => undefined);
  outgoing.end();
}

/**
 * Streams the body to the client with backpressure, until the body ends or the client disconnects.
 */
async function streamBody(body: ReadableStream<Uint8Array>, sink: OutgoingResponse): Promise<void> {
  // If the client disconnected while the response was being built, "close" has already fired.
  if (("stream" in sink ? sink.stream : sink).destroyed === true) return body.cancel();
  const reader = body.getReader();
  let resume = (): void => {};
  sink.once?.("close", () => {
    void reader.cancel().catch(() => undefined);
    resume();
  });
  for (;;) {
    const { done, value } = await reader.read();
    if (done) break;
    // If the write buffer is full, wait for the "drain" event. Do not wait if the response is not
    // an event emitter, since the event would never come.
    if (sink.write?.(value) !== false || !("emit" in sink)) continue;
    await new Promise<void>((resolve) => {
      resume = resolve;
      sink.once?.("drain" as "close", resolve);
    });
  }
  sink.end();
}

/**
 * Converts a Node request to a Fetch `Request`. Returns undefined if the client sent an invalid
 * host, path or method.
 */
function toRequest(incoming: NodeRequest): Request | undefined {
  const { method = "GET", url = "/", originalUrl = url, socket } = incoming;
  const headers = toHeaders(incoming);
  const scheme = "encrypted" in socket ? "https" : "http";
  const address = `${scheme}://${headers.get("host") ?? "localhost"}${originalUrl}`;
  if (!isValidRequestUrl(address) || /^(CONNECT|TRACE|TRACK)$/i.test(method)) return undefined;
  if (method === "GET" || method === "HEAD") return new Request(address, { method, headers });
  const body = getBody(incoming, headers);
  return new Request(address, { method, headers, body, duplex: "half" });
}

/** The body of the request, or the form that a body parser has already read. */
function getBody(
  incoming: NodeRequest,
  headers: Headers,
): URLSearchParams | ReadableStream<Uint8Array> {
  const { body } = incoming;
  // The stream is read lazily, so a rejected request's body is never read. Express 4 sets `body` to
  // an empty object if no parser has read it.
  if (!isObject(body) || Object.keys(body).length === 0) return toStream(incoming);
  // The fields are encoded again, perhaps in fewer bytes.
  headers.delete("content-length");
  const fields = new URLSearchParams();
  for (const [name, value] of Object.entries(body)) {
    // Body parsers return a repeated field as an array, or as an object with numeric keys if it
    // repeats many times.
    for (const each of isObject(value) ? Object.values(value) : [value])
      fields.append(name, String(each));
  }
  return fields;
}

/** Like `ReadableStream.from`, which Bun lacks. Reads nothing until it is asked to. */
function toStream(incoming: NodeRequest): ReadableStream<Uint8Array> {
  const chunks = incoming[Symbol.asyncIterator]();
  const pull = async (stream: ReadableStreamDefaultController<Uint8Array>): Promise<void> => {
    const chunk = await chunks.next();
    if (chunk.done) stream.close();
    else stream.enqueue(chunk.value);
  };
  const cancel = async (): Promise<void> => void (await chunks.return?.());
  return new ReadableStream({ pull, cancel }, { highWaterMark: 0 });
}

/**
 * Whether the `Request` constructor accepts a URL. It rejects URLs with credentials, which a client
 * can introduce through the Host header.
 */
function isValidRequestUrl(text: string): boolean {
  if (!URL.canParse(text)) return false;
  const { username, password } = new URL(text);
  return username === "" && password === "";
}

function toHeaders(incoming: NodeRequest): Headers {
  const headers = new Headers();
  for (const [name, value] of Object.entries(incoming.headers)) {
    // Skip HTTP/2 pseudo-headers such as ":path", which `Headers` rejects.
    if (name.startsWith(":")) continue;
    for (const each of [value ?? []].flat()) headers.append(name, each);
  }
  const authority = incoming.headers[":authority"];
  if (typeof authority === "string") headers.set("host", authority);
  return headers;
}
