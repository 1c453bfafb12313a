/** Outlines the response in an HTTP client's error, but never the request (ADR 0047). */
import { Buffer } from "node:buffer";
import { tryOrUndefined } from "../../../base/safe-read.js";
import { startTimer } from "../../../base/time.js";
import { createRedactor, listHeaders, REDACTED, SECRET_NAME } from "./credentials.js";
import type { Outline, Outlines } from "./outline.js";
import {
  type BodyRules,
  outlineBytes,
  toBodyOutline,
  toOutline,
  UNREADABLE_BODY,
} from "./store-body.js";
import { collectErrorChain } from "./untracked-reads.js";

type Fields = Readonly<Record<string, unknown>>;

export const RESPONSE_KEYS: readonly string[] = ["response", "$response"];
export const STATUS_KEYS: readonly string[] = [
  "status",
  "statusCode",
  "statusText",
  "statusMessage",
  "ok",
];
export const BODY_KEYS: readonly string[] = ["data", "_data", "body", "rawBody"];
const BODY_TIMEOUT_MS = 1_000;
/** More than is stored, because only complete JSON can be shortened. */
const MAX_READ_BYTES = 10_000_000;

/** Keeps the clone too, because some versions of Node cancel the original when it is collected. */
const fetchedBodies = new WeakMap<
  object,
  { readonly clone: Response; readonly bytes: Buffer | undefined }
>();

/** The unread response of an error, such as ky 1 throws. */
export const findUnreadResponse = (error: unknown): Response | undefined =>
  tryOrUndefined(() => {
    const { response }: Fields = Object(error);
    if (!(response instanceof Response) || response.bodyUsed) return undefined;
    // The body's stream may be in another field too, and cloning would lock it.
    const values = [error, response].flatMap((each) => Object.values(Object(each)));
    return response.body && values.includes(response.body) ? undefined : response;
  });

/** Reads a body for {@link outlineResponse}, and leaves it readable for the app. Never rejects. */
export async function prefetchBody(response: Response): Promise<void> {
  const clone = tryOrUndefined(() => response.clone());
  if (clone?.body === null) fetchedBodies.set(response, { clone, bytes: Buffer.alloc(0) });
  if (!(clone?.body instanceof ReadableStream)) return;
  const chunks: Uint8Array[] = [];
  const reader: ReadableStreamDefaultReader<Uint8Array> = clone.body.getReader();
  const readToEnd = async (): Promise<boolean> => {
    for (let bytes = 0; bytes <= MAX_READ_BYTES; ) {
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
  const { body } = response;
  if (!isComplete && body) {
    // The app's `cancel` settles only once the clone is cancelled too.
    reader.cancel().catch(() => undefined);
    // On Node 20, an abort calls `cancel` and leaves its rejection unhandled.
    const cancel = body.cancel.bind(body);
    body.cancel = (reason: unknown): Promise<void> => cancel(reason).catch(() => undefined);
  }
  fetchedBodies.set(response, { clone, bytes: isComplete ? Buffer.concat(chunks) : undefined });
}

/** Outlines the fields in which an error has its response. Undefined if it has none. */
export function outlineResponse(error: Fields, maxBytes: number): Outlines | undefined {
  const keys = RESPONSE_KEYS.filter((key) => {
    const { status, statusCode }: Fields = Object(error[key]);
    return typeof (status ?? statusCode) === "number";
  });
  if (keys.length === 0 && !error["$metadata"]) return undefined;
  const rules = { redact: createRedactor(collectErrorChain(error)), maxBytes };
  const parts: Record<string, Outline> = {};
  for (const key of keys) parts[key] = { fields: outlineFields(error[key] as Fields, rules) };
  if (parts["response"] && error["data"]) parts["data"] = toBodyOutline(error["data"], rules);
  if (error["$metadata"]) parts["$metadata"] = toOutline(error["$metadata"], rules);
  return parts;
}

function outlineFields(response: Fields, rules: BodyRules): Outlines {
  const fields: Record<string, Outline> = {};
  for (const key of [...STATUS_KEYS, ...BODY_KEYS])
    if (key in response) fields[key] = toBodyOutline(response[key], rules);
  if (typeof response["json"] === "function") {
    delete fields["body"];
    const bytes = fetchedBodies.get(response)?.bytes;
    fields["json"] = bytes ? outlineBytes(bytes, rules) : UNREADABLE_BODY;
  }
  const headers = tryOrUndefined(() => outlineHeaders(response["headers"], rules));
  return { ...fields, headers: headers ?? UNREADABLE_BODY };
}

/** Handlers read an array by index. Its names and values alternate, or come in pairs. */
const hideSecretsInList = (list: readonly unknown[]): readonly unknown[] =>
  list.map((item, at) => {
    if (Array.isArray(item) && typeof list[0] !== "string") return hideSecretsInList(item);
    return at % 2 === 1 && SECRET_NAME.test(String(list[at - 1])) ? REDACTED : item;
  });

export function outlineHeaders(headers: unknown, rules: BodyRules): Outline {
  if (typeof headers === "string") return UNREADABLE_BODY;
  const hide = (value: unknown): unknown => (Array.isArray(value) ? value.map(hide) : REDACTED);
  const visible = Array.isArray(headers)
    ? [...hideSecretsInList(headers).entries()]
    : listHeaders(Object(headers)).map(([name, value]) => [
        name,
        SECRET_NAME.test(name) ? hide(value) : value,
      ]);
  const outline = toOutline(Object.fromEntries(visible), rules);
  const fields = Object.entries(outline.fields ?? {}).map(([name, field]) => [
    name,
    SECRET_NAME.test(name) ? { ...field, lost: true } : field,
  ]);
  const type: unknown = Object(headers)[Symbol.toStringTag];
  return {
    ...outline,
    fields: Object.fromEntries(fields),
    ...(type === "AxiosHeaders" && { type }),
  };
}
