/** Copies the response in an HTTP client's error, but never the request (ADR 0047). */
import { Buffer } from "node:buffer";
import { tryOrUndefined } from "../../../base/safe-read.js";
import { startTimer } from "../../../base/time.js";
import {
  defineLazyField,
  fromOutline,
  type IsSafe,
  MAX_BODY_BYTES,
  type OnMiss,
  type Outline,
  type Outlines,
  toBodyOutline,
  toOutline,
} from "./outline.js";

type Fields = Readonly<Record<string, unknown>>;

const RESPONSE_KEYS = ["response", "$response"];
const STATUS_KEYS = ["status", "statusCode", "statusText", "statusMessage", "ok"];
const BODY_KEYS = ["data", "_data", "body", "rawBody"];
/** Reading these is never reported: the original lacked them too, or JavaScript probes for them. */
const SILENT_KEYS = new Set([...STATUS_KEYS, ...BODY_KEYS, "then", "toJSON"]);
const DROPPED_OBJECT_KEYS = new Set(["config", "request", "req", "timings"]);
const BODY_TIMEOUT_MS = 1_000;

const isShort: IsSafe = (_, text) => /^[ -~]{1,100}$/.test(text);
const isSafeHeader: IsSafe = (path, text) =>
  /^\.(content-(type|length)|date|retry-after(-ms)?|.*request-?id|(x-)?rate-?limit-(limit|remaining|reset))$/i.test(
    path,
  ) && isShort(path, text);
const isErrorCode: IsSafe = (path, text) =>
  /^(\.errors?|\.\d)*\.((error_?|status_?|decline_)?code|type|status|error)$/i.test(path) &&
  /^[\w.-]{1,64}$/.test(text);

/** Keeps the clone too, because some versions of Node cancel the original when it is collected. */
const fetchedBodies = new WeakMap<object, { readonly clone: Response; readonly text: string }>();

/** The unread JSON response of an error, such as ky 1 throws. */
export const findUnreadResponse = (error: unknown): Response | undefined =>
  tryOrUndefined(() => {
    const { response }: Fields = Object(error);
    if (!(response instanceof Response) || response.bodyUsed) return undefined;
    return response.headers.get("content-type")?.includes("json") ? response : undefined;
  });

/** Reads a body for {@link outlineResponse}, and leaves it readable for the app. Never rejects. */
export async function prefetchBody(response: Response): Promise<void> {
  const clone = tryOrUndefined(() => response.clone());
  if (!(clone?.body instanceof ReadableStream)) return;
  const chunks: Uint8Array[] = [];
  const reader: ReadableStreamDefaultReader<Uint8Array> = clone.body.getReader();
  const readToEnd = async (): Promise<boolean> => {
    for (let bytes = 0; bytes <= MAX_BODY_BYTES; ) {
      const { value } = await reader.read();
      if (value === undefined) return true;
      chunks.push(value);
      bytes += value.length;
    }
    return false;
  };
  const isComplete = await new Promise<boolean>((resolve) => {
    const cancelTimer = startTimer(BODY_TIMEOUT_MS, () => resolve(false));
    void readToEnd()
      .catch(() => false)
      .then(resolve)
      .finally(cancelTimer);
  });
  // The app's `cancel` settles only once the clone is cancelled too. That must happen together and
  // never reject, because on Node 20 an abort calls `cancel` and leaves its rejection unhandled.
  const { body } = response;
  if (!isComplete && body) {
    const cancel = body.cancel.bind(body);
    body.cancel = async (reason: unknown): Promise<void> => {
      await Promise.allSettled([cancel(reason), reader.cancel(reason)]);
    };
  }
  fetchedBodies.set(response, { clone, text: Buffer.concat(chunks).toString() });
}

/** Outlines the fields in which an error has its response. Undefined if it has none. */
export function outlineResponse(error: Fields): Outlines | undefined {
  const parts: Record<string, Outline> = {};
  for (const key of RESPONSE_KEYS) {
    const response: Fields = Object(error[key]);
    if (typeof (response["status"] ?? response["statusCode"]) === "number")
      parts[key] = { fields: outlineFields(response) };
  }
  if (parts["response"] && error["data"]) parts["data"] = toBodyOutline(error["data"], isErrorCode);
  if (error["$metadata"])
    parts["$metadata"] = toOutline(
      error["$metadata"],
      (path, text) => /^\.(httpStatusCode|requestId|attempts)$/.test(path) && isShort(path, text),
    );
  return Object.keys(parts).length > 0 ? parts : undefined;
}

function outlineFields(response: Fields): Outlines {
  const fields: Record<string, Outline> = {};
  for (const key of STATUS_KEYS)
    if (key in response) fields[key] = toOutline(response[key], isShort);
  for (const key of BODY_KEYS)
    if (key in response) fields[key] = toBodyOutline(response[key], isErrorCode);
  if (typeof response["json"] === "function") {
    delete fields["body"];
    const json: unknown = tryOrUndefined(() => JSON.parse(fetchedBodies.get(response)?.text ?? ""));
    fields["json"] = json ? toOutline(json, isErrorCode) : { fields: {}, lost: true };
  }
  const headers: Iterable<[string, unknown]> = Object(response["headers"]);
  const byName = Symbol.iterator in headers ? Object.fromEntries(headers) : headers;
  return { ...fields, headers: toOutline(byName, isSafeHeader) };
}

/** Rebuilds a field that {@link outlineResponse} stored. */
export function restorePart(part: Outline, path: string, miss: OnMiss): unknown {
  if (!RESPONSE_KEYS.includes(path)) return fromOutline(part, path, miss);
  const { headers = {}, json, ...fields } = part.fields ?? {};
  const stored = fromOutline({ fields }, path, miss) as object;
  defineLazyField(stored, "headers", () => restoreHeaders(headers, `${path}.headers`, miss));
  return new Proxy(stored, {
    getPrototypeOf(): object {
      miss();
      return Object.prototype;
    },
    get(target: object, key: string | symbol, self: unknown): unknown {
      if (typeof key === "symbol" || key in target) return Reflect.get(target, key);
      if (json && key in Response.prototype)
        return key === "clone" ? (): unknown => self : getFetchMember(json, key, path, miss);
      if (!SILENT_KEYS.has(key)) miss(`${path}.${key}`);
      return DROPPED_OBJECT_KEYS.has(key) ? { headers: {}, options: {}, res: {} } : undefined;
    },
  });
}

/** A member of a `fetch` response, such as `json` or `text`. The body can be read repeatedly. */
function getFetchMember(body: Outline, key: string, path: string, miss: OnMiss): unknown {
  if (key === "json")
    return async (): Promise<unknown> => fromOutline(body, `${path}.json()`, miss);
  const text = fromOutline({ as: "json", value: body, lost: true }, `${path}.${key}`, miss);
  return getBound(new Response(text as string), key);
}

/** The result can be read as a plain object, as `Headers` and as `AxiosHeaders`. */
function restoreHeaders({ fields = {}, lost }: Outline, path: string, miss: OnMiss): object {
  const stored = fromOutline({ fields }, path, miss) as Record<string, string>;
  const read = (name: string): unknown => {
    if (lost && !(name in stored)) miss(`${path}.${name}`);
    return stored[name];
  };
  const methods: Fields = {
    get: (name: string): unknown => read(name.toLowerCase()) ?? null,
    has: (name: string): boolean => read(name.toLowerCase()) !== undefined,
    getContentType: (): unknown => read("content-type"),
    getContentLength: (): unknown => read("content-length"),
    toJSON: (): object => ({ ...stored }),
  };
  return new Proxy(stored, {
    get(_: object, key: string | symbol): unknown {
      if (key in methods) return Reflect.get(methods, key);
      if (key !== Symbol.toStringTag && key in Headers.prototype)
        return getBound(new Headers(stored), key);
      return typeof key === "string" ? read(key) : undefined;
    },
  });
}

function getBound(source: object, key: string | symbol): unknown {
  const member: unknown = Reflect.get(source, key);
  return typeof member === "function" ? member.bind(source) : member;
}
