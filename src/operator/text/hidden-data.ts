/**
 * Decides what operators see without `--payload` or `showPayloads`. The CLI and the dashboard pass
 * every job, step, log line and output through {@link hidePayloads} before they show it.
 */

/** The properties that hold an app's data, which may contain secrets. */
const HIDDEN_PROPERTIES = [
  "payload",
  "payloadPreview",
  "mention",
  "context",
  "result",
  "value",
  "chunks",
  "fields",
] as const;

type HiddenProperty = (typeof HIDDEN_PROPERTIES)[number];

/** A record whose sensitive properties may have been removed. */
export type Shown<T> = Omit<T, HiddenProperty> & Partial<Pick<T, HiddenProperty & keyof T>>;

/** Stands in for a log message that consists of hidden fields. */
export const HIDDEN_MESSAGE = "(fields hidden)";

/** Returns a job, step, schedule, log line or output without the data that must stay hidden. */
export function hidePayloads<T extends object>(record: T, showPayloads: boolean): Shown<T> {
  if (showPayloads) return record as Shown<T>;
  const shown: Record<string, unknown> = { ...(record as object) };
  if (messageRepeatsFields(shown)) shown["message"] = HIDDEN_MESSAGE;
  for (const property of HIDDEN_PROPERTIES) delete shown[property];
  return shown as Shown<T>;
}

/**
 * After `log.info({ payload })`, the message is the JSON of the fields. Fields that are too long or
 * are not an object are stored as `text`.
 */
function messageRepeatsFields({ message, fields }: Record<string, unknown>): boolean {
  if (typeof message !== "string" || fields == null) return false;
  const { text } = fields as { readonly text?: unknown };
  return message.startsWith('{"') || (typeof text === "string" && text.startsWith(message));
}
