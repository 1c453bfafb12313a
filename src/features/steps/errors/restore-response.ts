/** Rebuilds a stored response, so that it can be read like that of its HTTP client. */
import { defineLazyField, fromOutline, type OnMiss, type Outline } from "./outline.js";
import { BODY_KEYS, RESPONSE_KEYS, STATUS_KEYS } from "./store-response.js";

type Fields = Readonly<Record<string, unknown>>;

/** Reading these is never reported: the original lacked them too, or JavaScript probes for them. */
const SILENT_KEYS = new Set([...STATUS_KEYS, ...BODY_KEYS, "then", "toJSON"]);
const DROPPED_OBJECT_KEYS = new Set(["config", "request", "req", "timings"]);
const BODY_MEMBERS = new Set(["json", "text", "arrayBuffer", "bytes", "blob", "body", "bodyUsed"]);

/** Rebuilds one of an error's `parts`. A response is the only object that is stored without `keys`. */
export function restorePart(part: Outline, path: string, miss: OnMiss): unknown {
  if (path === "headers" && part.keys) return restoreHeaders(part, path, miss);
  if (!RESPONSE_KEYS.includes(path) || !part.fields || part.keys || part.as)
    return fromOutline(part, path, miss);
  const { headers = {}, json, ...fields } = part.fields;
  const stored = fromOutline({ fields }, path, miss) as object;
  defineLazyField(stored, "headers", () => restoreHeaders(headers, `${path}.headers`, miss), true);
  return new Proxy(stored, {
    get(target: object, key: string | symbol, self: unknown): unknown {
      if (typeof key === "symbol" || key in target) return Reflect.get(target, key);
      if (json && key in Response.prototype)
        return key === "clone" ? (): unknown => self : getFetchMember(part, key, path, miss);
      if (!SILENT_KEYS.has(key)) miss(`${path}.${key}`);
      return DROPPED_OBJECT_KEYS.has(key) ? { headers: {}, options: {}, res: {} } : undefined;
    },
  });
}

/** A member of a `fetch` response, such as `json` or `text`. The body can be read repeatedly. */
function getFetchMember(part: Outline, key: string, path: string, miss: OnMiss): unknown {
  const { json: body = {}, headers } = part.fields ?? {};
  const { raw } = body;
  const { value: type = "" } = Object(headers?.fields?.["content-type"]);
  const init = { headers: { "content-type": type } };
  const isStored = raw !== undefined && BODY_MEMBERS.has(key);
  const content: Outline = isStored ? { as: "bytes", raw } : { as: "json", value: body };
  const respond = (onMiss?: OnMiss): Response =>
    new Response(fromOutline(content, `${path}.${key}`, onMiss) as string, init);
  if (key !== "json") return getBound(respond(miss), key);
  return async (): Promise<unknown> => {
    // Rejects if the body is not JSON, as the original does.
    await respond().json();
    return fromOutline(body, `${path}.json()`, miss);
  };
}

/** The result can be read as a plain object, as `Headers` and as `AxiosHeaders`. */
function restoreHeaders({ lost, type, ...outline }: Outline, path: string, miss: OnMiss): object {
  const stored = fromOutline({ fields: {}, ...outline }, path, miss) as Record<string, string>;
  const isAxios = type === "AxiosHeaders";
  const read = (name: string): unknown => {
    if (lost && !(name in stored)) miss(`${path}.${name}`);
    return stored[name];
  };
  const findKey = (name: string): string =>
    Object.keys(stored).find((key) => key.toLowerCase() === name) ?? name;
  const methods: Fields = {
    get: (name: string): unknown =>
      read(findKey(name.toLowerCase())) ?? (isAxios ? undefined : null),
    has: (name: string): boolean => read(findKey(name.toLowerCase())) !== undefined,
    getContentType: (): unknown => read("content-type"),
    getContentLength: (): unknown => read("content-length"),
    toJSON: (): object => ({ ...stored }),
  };
  return new Proxy(stored, {
    get(_: object, key: string | symbol): unknown {
      if (key in methods) return Reflect.get(methods, key);
      if (isAxios && key === Symbol.iterator) return getBound(Object.entries(stored), key);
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
