/** Knows where validators and HTTP APIs put the reason for an error. */
import { tryGetProperty } from "./safe-read.js";

/** The symbol under which the copy of a step's error keeps the details of the original. */
export const DETAILS_KEY = "drizzle-queue.details";

const MAX_DETAILS = 5;

/** Any item may be missing, and a getter of `thrown` may throw. */
export function listDetails(thrown: Readonly<Record<PropertyKey, unknown>>): readonly unknown[] {
  if (Symbol.for(DETAILS_KEY) in thrown) return [thrown[Symbol.for(DETAILS_KEY)]];
  const list = (key: string): readonly Record<string, string>[] =>
    Array.isArray(thrown[key]) ? thrown[key].slice(0, MAX_DETAILS) : [];
  // Ajv says only "validation failed". Yup counts its errors, whose own messages quote the input.
  if (thrown["ajv"] === true) return list("errors").map(formatAjvError);
  if (thrown["name"] === "ValidationError")
    return list("inner").map(({ path, type }) => type && `${path}: ${type}`);
  if (typeof thrown["message"] === "string") return [];
  const { status, statusCode = status, title } = thrown;
  // Without a status, a `title` is more likely the app's data than that of an RFC 9457 problem.
  if (typeof statusCode !== "number") return [findReason(thrown)];
  return [`status ${statusCode}`, findReason(thrown) ?? title];
}

const REASON_FIELDS: readonly string[] = [
  "error",
  "errors",
  "detail",
  "message",
  "msg",
  "errorMessage",
];

/** Finds the reason in an API's error body, which clients such as openapi-fetch hand over as is. */
function findReason(value: unknown, depth: number = 0): string | undefined {
  const body: unknown = Array.isArray(value) ? value[0] : value;
  // The strings of a bare list may be data.
  if (typeof body === "string" && depth > 0) return body;
  if (!body || depth > 2) return undefined;
  const [message, code] = [tryGetProperty(body, "message"), tryGetProperty(body, "code")];
  if (typeof message === "string") return message;
  // The `detail` of a PostgreSQL error quotes the row.
  const hasSqlState = typeof code === "string" && /^[\dA-Z]{5}$/.test(code);
  return REASON_FIELDS.filter((field) => field !== "detail" || !hasSqlState)
    .map((field) => findReason(tryGetProperty(body, field), depth + 1))
    .find(Boolean);
}

const formatAjvError = ({ instancePath = "", message }: Record<string, string>): string =>
  `data${instancePath.replaceAll(/\/(\d+)\b/g, "[$1]").replaceAll("/", ".")} ${message}`;
