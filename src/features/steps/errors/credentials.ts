/** Recognizes the credentials of a failed request, which its response may repeat. */

import { Buffer } from "node:buffer";
import { tryGetProperty, tryOrUndefined } from "../../../base/safe-read.js";
import {
  isHttpClientError,
  withoutCredentials,
  withoutTokens,
} from "../../../base/sanitize-error.js";
import { MAX_FIELD_CHARACTERS } from "./stored-error.js";

export const REDACTED = "[redacted]";
export type Redact = (text: string) => string;

/**
 * Applies to the request's fields and the response's headers, never to the response's body. Only
 * the end of a name counts: `authorization_id` is an id, which the handler may need.
 */
export const SECRET_NAME: RegExp =
  /(authorization|cookie|secret|password|assertion|signature|(?<!(page|next|sync|continuation).?)token|(api|access|auth|private|secret|subscription).?key)[-_\d]*$/i;
/** Outside of headers, most kinds of token are ids, such as `deviceToken` and `card_token`. */
const ID_NAME =
  /(?<!^|(access|refresh|auth|api|id|session|security|private|bearer|x-vault|x-consul|x-nomad).?)token$/i;
/** `header` and `_data` are superagent's. */
const REQUEST_KEYS =
  "headers header url params query auth password data _data body json form".split(" ");
/** A shorter value also occurs in ordinary data. Cookies need twice this, since many are settings. */
const MIN_SECRET_LENGTH = 8;
const MAX_SECRETS = 100;
const MAX_DEPTH = 4;
/**
 * gaxios overwrites its request's credentials with this, so only their form can identify them. A
 * list of secrets has this marker in place of each such credential. `createRedactor` takes it out,
 * and then also redacts whatever looks like a token.
 */
const ERASED = "<<REDACTED>";
/** Octokit keeps the scheme, as in `token [REDACTED]`. */
const isErased = (text: string): boolean =>
  text.startsWith(ERASED) || /^\w+ \[REDACTED\]$/.test(text);

/** Also lists `Headers` and forms, but no other iterable: it may be an upload that never ends. */
const listEntries = (value: unknown): readonly [string, unknown][] =>
  typeof Object(value).entries === "function"
    ? [...Object(value).entries()]
    : Object.entries(Object(value));

/** Accepts a record, any iterable of pairs (the Azure SDK's has no `entries`), or `rawHeaders`. */
export function listHeaders(headers: object): readonly [string, unknown][] {
  if (Array.isArray(headers) && typeof headers[0] === "string")
    return headers.flatMap((name: string, at) => (at % 2 === 0 ? [[name, headers[at + 1]]] : []));
  return Symbol.iterator in headers ? [...Object(headers)] : listEntries(headers);
}

function splitCredential(name: string, text: string): readonly string[] {
  if (/cookie/i.test(name))
    return text.split(/(?:^|;)[^=;]*=/).filter(({ length }) => length >= 2 * MIN_SECRET_LENGTH);
  const [, scheme, token = text] = /^(basic|bearer|token|bot|key) (.*)/i.exec(text) ?? [];
  if (scheme?.toLowerCase() !== "basic") return [token];
  // Some APIs take their key as the user name, with "X" or nothing as the password.
  const [user = "", password = ""] = Buffer.from(token, "base64").toString().split(/:(.*)/s);
  return [token, password.length > 1 ? password : user];
}

function findSecrets(
  name: string,
  value: unknown,
  depth: number,
  isHeader: boolean,
): readonly string[] {
  if (depth > MAX_DEPTH || ArrayBuffer.isView(value)) return [];
  if (typeof value === "object" && !(value instanceof URL))
    return listEntries(value).flatMap(([key, each]) =>
      findSecrets(Array.isArray(value) ? name : key, each, depth + 1, isHeader),
    );
  const text = String(value as string | number | URL);
  if (isErased(text)) return [ERASED];
  if (isCredential(name, text, isHeader)) return splitCredential(name, text);
  if (depth > 0) return [];
  const json: unknown = tryOrUndefined(() => JSON.parse(text));
  return findSecrets("", json ?? new URLSearchParams(text.replace(/^[^=]*\?/, "")), 1, false);
}

const findSecretsInPart = (key: string, part: object | string): readonly string[] =>
  key.startsWith("header") && typeof part === "object"
    ? listHeaders(part).flatMap(([name, value]) => findSecrets(name, value, 1, true))
    : findSecrets(key, part, 0, false);

type FindSecrets = (key: string, part: object | string) => readonly string[];

const findInHeadersExcept =
  (...omitted: readonly RegExp[]): FindSecrets =>
  (key, part) => {
    if (!key.startsWith("header") || typeof part !== "object") return [];
    const kept = listHeaders(part).filter(([name]) => !omitted.some((each) => each.test(name)));
    return findSecretsInPart(key, kept);
  };

/** Google's `key` is a credential. The key of a file or a ticket is not. */
export const isCredential = (name: string, text: string, isHeader: boolean): boolean =>
  name === "key"
    ? text.startsWith("AIza")
    : SECRET_NAME.test(name) && (isHeader || !ID_NAME.test(name));

/** The objects in which clients keep the parts of a request. */
function listRequests(error: unknown): readonly unknown[] {
  const response = tryGetProperty(error, "response");
  // An app's own error often has only the response, which links to its request.
  const [config, options, request] = ["config", "options", "request"].map(
    (key) => tryGetProperty(error, key) ?? tryGetProperty(response, key),
  );
  const sent = {
    headers: tryOrUndefined(() => Object(request).getHeaders?.()),
    url: tryGetProperty(response, "url"),
  };
  return [sent, config, options ?? tryGetProperty(request, "options"), request];
}

/** How a secret looks in an echo of a URL, a form or JSON text. Axios leaves ":$," unencoded. */
function listSpellings(secret: string): readonly string[] {
  const inUrl = encodeURIComponent(secret.toWellFormed());
  const inForm = new URLSearchParams({ "": secret }).toString().slice(1);
  const inJson = JSON.stringify(secret).slice(1, -1);
  return [
    ...new Set([
      secret,
      inUrl,
      inUrl.replaceAll(/%(3A|24|2C)/g, decodeURIComponent),
      inForm,
      inJson,
    ]),
  ];
}

/** Returns a function that replaces the credentials of the errors' requests in a text. */
function createRedactor(errors: readonly unknown[], find: FindSecrets): Redact {
  const sources = errors.flatMap(listRequests).filter(Boolean);
  const found = REQUEST_KEYS.flatMap((key) =>
    sources.flatMap((each) => tryOrUndefined(() => find(key, Object(each)[key] ?? {})) ?? []),
  );
  const secrets = [...new Set(found)]
    .filter((each) => each !== ERASED)
    // Redacting the password "password" would change the code `weak_password`.
    .filter((each) => each.length >= MIN_SECRET_LENGTH && !/^[a-z_]{1,15}$/.test(each))
    .slice(0, MAX_SECRETS)
    .flatMap(listSpellings)
    .sort((a, b) => b.length - a.length);
  const byForm = found.includes(ERASED) ? withoutTokens : String;
  return (text) => byForm(secrets.reduce((rest, each) => rest.replaceAll(each, REDACTED), text));
}

const JSON_STRING = /"[^"\\]*(?:\\.[^"\\]*)*"/g;

/** Redacts each string of JSON text on its own. Decodes it, since servers escape "/", for example. */
export const redactJson = (json: string, redact: Redact): string =>
  json.replace(JSON_STRING, (literal) => {
    const decoded: string = JSON.parse(literal);
    const redacted = redact(decoded);
    return redacted === decoded ? literal : JSON.stringify(redacted);
  });

/** How to redact each kind of text in an error. Apps act on fields, so those lose the least. */
export type Redactors = Readonly<Record<"message" | "field" | "body", Redact>>;

export function createRedactors(errors: readonly unknown[]): Redactors {
  // In a cookie or the request's body, a `token` may be an id that the app quotes in its own error.
  const inSentence = createRedactor(errors, findInHeadersExcept(/cookie/i));
  // A header such as `Lock-Token` may hold an id or a credential. Only sentences lose its value.
  const inValue = createRedactor(errors, findInHeadersExcept(/cookie/i, ID_NAME));
  const inField: Redact = (text) => (text.includes(" ") ? inSentence(text) : inValue(text));
  const isHttp = errors.some(isHttpClientError);
  return {
    message: (text) => inSentence(isHttp ? withoutCredentials(text) : text),
    field: (text) =>
      // Longer text is not stored whole, so no handler can parse it.
      text.length <= MAX_FIELD_CHARACTERS &&
      /^\s*[{[]/.test(text) &&
      tryOrUndefined(() => JSON.parse(text))
        ? redactJson(text, inField)
        : inField(text),
    body: createRedactor(errors, findSecretsInPart),
  };
}
