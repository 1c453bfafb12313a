/** Outlines the response in an HTTP client's error: redacted and limited in size, but else exact. */
import { Buffer } from "node:buffer";
import { Readable, Stream } from "node:stream";
import { tryOrUndefined } from "../../../base/safe-read.js";
import { isHttpClientError, sanitizeString } from "../../../base/sanitize-error.js";
import { startTimer } from "../../../base/time.js";
import { listHeaders, REDACTED, type Redact, redactJson, SECRET_NAME } from "./credentials.js";
import { type Fields, isObject, type Outline } from "./stored-error.js";

export interface BodyRules {
  readonly redact: Redact;
  readonly maxBytes: number;
}

export const MAX_BODY_BYTES = 100_000;
/** A field of this size is kept or omitted whole, since half an id looks like another id. */
const SMALL_FIELD_BYTES = 300;
/** In an oversized body, a large field shares the remaining space with up to this many. */
const MAX_SHARES = 10;
const BODY_TIMEOUT_MS = 1_000;
/** More than is stored, because only complete JSON can be shortened. */
const MAX_READ_BYTES = 10_000_000;
const KEPT_KEYS =
  "status statusCode statusText statusMessage ok data _data body rawBody text message error errors code".split(
    " ",
  );

/** Keeps the clone too, because some versions of Node cancel the original when it is collected. */
const fetchedBodies = new WeakMap<object, readonly [bytes: Buffer | undefined, clone: Response]>();

/** Reads the body of an unread response, such as ky throws, and leaves it readable for the app. */
export async function prefetchBody(error: unknown): Promise<void> {
  const { response }: Fields = Object(error);
  if (!(response instanceof Response) || response.bodyUsed) return;
  // The body's stream may be in another field too, and cloning would lock it.
  const values = [error, response].flatMap((each) => Object.values(Object(each)));
  if (response.body && values.includes(response.body)) return;
  const clone = response.clone();
  const reader = (clone.body ?? new Blob([]).stream()).getReader();
  const readAll = async (chunks: Uint8Array[]): Promise<Buffer | undefined> => {
    for (let bytes = 0; bytes <= MAX_READ_BYTES; bytes += Number(chunks.at(-1)?.length)) {
      const { value } = await reader.read();
      if (value === undefined) return Buffer.concat(chunks);
      chunks.push(value);
    }
    return undefined;
  };
  const bytes = await new Promise<Buffer | undefined>((resolve) => {
    const giveUp = (): void => resolve(undefined);
    void readAll([]).then(resolve, giveUp).finally(startTimer(BODY_TIMEOUT_MS, giveUp));
  });
  fetchedBodies.set(response, [bytes, clone]);
  const { body } = response;
  if (bytes !== undefined || body === null) return;
  // The app's `cancel` settles only once the clone is cancelled too.
  reader.cancel().catch(() => undefined);
  // On Node 20, an abort calls `cancel` and leaves its rejection unhandled.
  const cancel = body.cancel.bind(body);
  body.cancel = (reason: unknown): Promise<void> => cancel(reason).catch(() => undefined);
}

/** An app may have put a client's error or response into a body. Both hold the request. */
function withoutRequests(this: Fields, key: string, value: unknown): unknown {
  const raw = this[key];
  if (raw instanceof Error ? isHttpClientError(raw) : Object(raw).request instanceof Stream)
    return {};
  // The `error` of superagent's response has the request's path and query.
  if (key === "path" && this instanceof Error && "method" in this) return undefined;
  return typeof value === "bigint" ? String(value) : value;
}

const toJson = (value: unknown): string => JSON.stringify(value, withoutRequests) ?? "null";
/** Infinity for a circular value. */
const jsonBytes = (value: unknown): number =>
  tryOrUndefined(() => Buffer.byteLength(toJson(value))) ?? Infinity;
const parseJson = (text: string): unknown =>
  tryOrUndefined(() => JSON.parse(text.replace(/^\ufeff/, "")));
const truncate = (text: string, { redact, maxBytes }: BodyRules): string => {
  const redacted = redact(text);
  return redacted.slice(0, new TextEncoder().encodeInto(redacted, new Uint8Array(maxBytes)).read);
};

/** Makes JSON fit, without changing its type or the order of its fields. */
function shorten(value: unknown, rules: BodyRules, bytes: number = jsonBytes(value)): unknown {
  if (bytes <= rules.maxBytes) return value;
  if (typeof value === "string") return truncate(value, rules);
  if (!isObject(value)) return value;
  const isList = Array.isArray(value);
  const entries = Object.entries(isList ? value.slice(0, rules.maxBytes) : value);
  const kept = shortenEntries(entries, isList, rules);
  const inOrder = entries.filter(([key]) => kept.has(key)).map(([key]) => [key, kept.get(key)]);
  return isList ? [...kept.values()] : Object.fromEntries(inOrder);
}

/** An object keeps its smallest fields, so that a trace cannot crowd out the error's code. */
function shortenEntries(
  entries: readonly [string, unknown][],
  isList: boolean,
  rules: BodyRules,
): Map<string, unknown> {
  const sized = entries.map(([key, item]) => ({ key, item, size: jsonBytes(item) }));
  const rank = ({ key, size }: (typeof sized)[number]): number =>
    key.startsWith("error") && size < rules.maxBytes / 2 ? 0 : key.length + size;
  const kept = new Map<string, unknown>();
  let remaining = rules.maxBytes;
  for (const { key, item, size } of isList ? sized : sized.sort((a, b) => rank(a) - rank(b))) {
    remaining -= isList ? 1 : jsonBytes(key) + 2;
    if (remaining <= 0 || size === Infinity) break;
    const shares = Math.min(sized.length - kept.size, MAX_SHARES);
    const share = Math.max(SMALL_FIELD_BYTES, Math.floor(remaining / shares));
    kept.set(key, shorten(item, { ...rules, maxBytes: share }, size));
    remaining -= Math.min(size, share);
  }
  return kept;
}

const copyJson = (value: unknown, rules: BodyRules): string =>
  redactJson(tryOrUndefined(() => toJson(shorten(value, rules))) ?? "{}", rules.redact);

/** JSON is redacted and shortened so that it still parses. */
function copyText(text: string, bytes: number, rules: BodyRules): string {
  const [json, fits] = [parseJson(text), bytes <= rules.maxBytes];
  if (json === undefined) return fits ? rules.redact(text) : truncate(text, rules);
  return fits ? redactJson(text, rules.redact) : copyJson(json, rules);
}

export const outlineString = (text: string): Outline =>
  text === sanitizeString(text, Infinity) ? { value: text } : { json: JSON.stringify(text) };

function outlineBytes(bytes: Buffer, rules: BodyRules): NonNullable<Outline["raw"]> {
  const encoding = bytes.equals(Buffer.from(bytes.toString())) ? "utf8" : "latin1";
  return { ...outlineString(copyText(bytes.toString(encoding), bytes.length, rules)), encoding };
}

/** Outlines text, bytes or parsed data. */
export function outlineBody(body: unknown, rules: BodyRules): Outline {
  if (typeof body === "string")
    return outlineString(copyText(body, Buffer.byteLength(body), rules));
  if (body instanceof ArrayBuffer)
    return { ...outlineBody(new Uint8Array(body), rules), type: "ArrayBuffer" };
  if (body instanceof Uint8Array)
    return { as: "bytes", raw: outlineBytes(Buffer.from(body), rules) };
  if (body instanceof Readable) return { as: "stream" };
  return body === undefined ? {} : { json: copyJson(body, rules) };
}

/** Handlers read an array by index. Its names and values alternate, or come in pairs. */
const hideSecretsInList = (list: readonly unknown[]): readonly unknown[] =>
  list.map((item, at) => {
    if (Array.isArray(item) && typeof list[0] !== "string") return hideSecretsInList(item);
    return at % 2 === 1 && SECRET_NAME.test(String(list[at - 1])) ? REDACTED : item;
  });

export function outlineHeaders(headers: unknown, rules: BodyRules): Outline {
  const hide = (value: unknown): unknown => (Array.isArray(value) ? value.map(hide) : REDACTED);
  const list = (): readonly (readonly unknown[])[] =>
    Array.isArray(headers)
      ? [...hideSecretsInList(headers).entries()]
      : listHeaders(headers as object).map(([k, v]) => [k, SECRET_NAME.test(k) ? hide(v) : v]);
  const visible = (isObject(headers) && tryOrUndefined(() => Object.fromEntries(list()))) || {};
  const entries = Object.entries(JSON.parse(copyJson(visible, rules)) as Fields).map(
    ([name, value]) => [sanitizeString(name, Infinity), outlineBody(value, rules)] as const,
  );
  const type: unknown = Object(headers)[Symbol.toStringTag];
  const outline = { fields: Object.fromEntries(entries), keys: entries.map(([name]) => name) };
  return { ...outline, ...(type === "AxiosHeaders" && { type }) };
}

/** Returns undefined if the value has no status, and so is no response. */
export function outlineResponse(response: Fields, rules: BodyRules): Outline | undefined {
  if (typeof (response["status"] ?? response["statusCode"]) !== "number") return undefined;
  const fields: Record<string, Outline> = { headers: outlineHeaders(response["headers"], rules) };
  for (const key of KEPT_KEYS)
    if (key in response && typeof response[key] !== "function")
      fields[key] = outlineBody(response[key], rules);
  if (typeof response["json"] !== "function") return { fields };
  delete fields["body"];
  const [bytes] = fetchedBodies.get(response) ?? [];
  // 0.14.0 answers `json()` from the parsed form, and `text()` from `raw`.
  const parsed = outlineBody(parseJson(String(bytes)) ?? {}, rules);
  return {
    fields: { ...fields, json: { ...parsed, ...(bytes && { raw: outlineBytes(bytes, rules) }) } },
  };
}
