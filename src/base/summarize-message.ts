/**
 * Reduces an error's message to one line. That is usually its first line, but validators and API
 * clients print indented JSON, which begins with a lone bracket. The JSON may contain the input, so
 * only its reasons are taken. It may also be truncated, so it is searched rather than parsed.
 */
export function summarizeMessage(message: string): string {
  const text = message.replaceAll(COLOUR_CODE, "").trimStart();
  // A line that ends in a colon only introduces the next one.
  const [line = ""] = text.replace(/^(.*:) *\r?\n\s*/, "$1 ").split(/\r?\n/, 1);
  if (!/[[{]$/.test(line)) return line;
  for (const pattern of REASON_PATTERNS) {
    const reasons = new Set(Array.from(text.matchAll(pattern), formatReason));
    if (reasons.size > 0) return line.slice(0, -1) + [...reasons].join("; ");
  }
  return line;
}

const COLOUR_CODE = /\p{Cc}\[[\d;]*m/gu;
const PATH = String.raw`"path": \[(?<path>[^\]]*)\]`;
const REASON = String.raw`"(?<reason>(?:[^"\\\n]|\\.)+)"?`;

/** Joi's footnotes, Zod's issues with their fields in either order, and an API's error body. */
const REASON_PATTERNS: readonly RegExp[] = [
  /^\[\d+\] (?<reason>.+)/gm,
  new RegExp(String.raw`${PATH},\s+"message": ${REASON}`, "g"),
  new RegExp(String.raw`"message": ${REASON},\s+${PATH}`, "g"),
  new RegExp(`"(?:message|error|code)": ${REASON}`, "g"),
];

function formatReason({ groups: { path = "", reason = "" } = {} }: RegExpMatchArray): string {
  // Grouping ignores words with digits, so it would ignore all of `items.0.price`.
  const keys = path.replaceAll(/,?\s+(\d+)/g, "[$1]").replaceAll(/["\s]/g, "");
  return (keys && `${keys.replaceAll(",", ".")}: `) + reason.replaceAll('\\"', '"');
}
