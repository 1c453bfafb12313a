/** Turns the two filters on payloads into statement parameters. */
import { countMembers } from "../../base/copy-data.js";
import { checkString, isObject, optionError } from "../../base/options.js";

const MAX_FILTER_BYTES = 4_000;
const MAX_DEPTH = 32;

/**
 * Returns a partial payload as JSON, for the `@>` operator.
 *
 * @throws {QueueError} `INVALID_OPTION` if a part is undefined, empty or not JSON. It would match
 * any value, so a bulk action would change more jobs than intended.
 */
export function serializePartialPayload(option: string, payload: unknown): string {
  let parts = 0;
  checkPart(option, payload, 0, (part) => {
    // Each member takes at least a byte, so this refuses a large filter before it is listed.
    parts += countMembers(part);
    if (parts > MAX_FILTER_BYTES) throw optionError(option, `1 to ${MAX_FILTER_BYTES} bytes long`);
    return Object.entries(part);
  });
  const json = JSON.stringify(payload);
  checkString(option, json, MAX_FILTER_BYTES);
  return json;
}

function checkPart(
  option: string,
  part: unknown,
  depth: number,
  listMembers: (part: object) => readonly [string, unknown][],
): void {
  if (typeof part === "string") return checkString(option, part, MAX_FILTER_BYTES, 0);
  if (part === null || typeof part === "boolean" || Number.isFinite(part)) return;
  const members = isObject(part) && !("toJSON" in part) ? listMembers(part) : [];
  if (members.length === 0)
    throw optionError(option, "a string, number, boolean, null, or a non-empty object or array");
  if (depth === MAX_DEPTH) throw optionError(option, `nested at most ${MAX_DEPTH} levels deep`);
  for (const [key, member] of members) {
    checkString(option, key, MAX_FILTER_BYTES, 0);
    checkPart(`${option}.${key}`, member, depth + 1, listMembers);
  }
}

/** A JSON string. */
const QUOTED = String.raw`"(?:[^"\\\x00-\x1f]|\\["\\/bfnrt]|\\u[\da-fA-F]{4})*"`;
/** These two exclude the punctuation of other query languages, so that `a!=1` is an error. */
const FIELD = String.raw`${QUOTED}|[^\s."'=!<>~*,&[\]{}]+`;
const VALUE = String.raw`${QUOTED}|[^\s"'=<>[{][^\s"]*`;
const FIELDS = new RegExp(FIELD, "g");
const CONDITIONS = new RegExp(
  String.raw`\s*((?:${FIELD})(?:\.(?:${FIELD}))*)=(${VALUE})(?:\s+|$)`,
  "gy",
);
const NON_STRING = /^(?:true|false|null|-?(?:0|[1-9]\d*)(?:\.\d+)?)$/;

/**
 * Turns conditions such as `customer.id=42 plan=pro` into a JSON path, for the `@@` operator.
 * Numbers stay text, since JavaScript would round a long id to its neighbour's.
 *
 * @throws {QueueError} `INVALID_OPTION` if the text is anything else.
 */
export function parsePayloadConditions(option: string, text: string): string {
  checkString(option, text, MAX_FILTER_BYTES, 0);
  if (text === "" || text.replaceAll(CONDITIONS, "") !== "")
    throw optionError(
      option,
      `payload fields with their values, such as customer.id=42 or plan=pro name="Ada King", got '${text}'`,
    );
  const quote = (token: string): string => {
    const content: string = token.startsWith('"') ? JSON.parse(token) : token;
    checkString(option, content, MAX_FILTER_BYTES, 0);
    return JSON.stringify(content);
  };
  const conditions = Array.from(text.matchAll(CONDITIONS), ([, fields = "", value = ""]) => {
    const path = `$.${fields.replaceAll(FIELDS, quote)}`;
    const literals = NON_STRING.test(value) ? [value, quote(value)] : [quote(value)];
    return `(${literals.map((literal) => `${path} == ${literal}`).join(" || ")})`;
  });
  return conditions.join(" && ");
}

/** Splits a valid filter into its conditions. */
export const splitPayloadConditions = (text: string): readonly string[] =>
  Array.from(text.matchAll(CONDITIONS), ([condition]) => condition.trim());

/** Habits from other query languages that are valid here, but mean something else. */
const LIKELY_MISTAKES: readonly (readonly [pattern: RegExp, replacement: string, rule: string])[] =
  [
    [
      /(?<=[^=,;&])[,;&]+(?:\s+|$|(?=[\w$]+(?:\.\w+)*=\w))/,
      " ",
      "Only spaces separate conditions.",
    ],
    [/(?<=^|\s)(?:payload|\$)\./, "", "A path starts inside the payload."],
    [
      /(?<=(?:^|\s)[^\s=]+)\.\d+(?=[.=])/,
      "",
      "A path takes no array index, and searches every element.",
    ],
  ];

/**
 * Suggests what a valid filter was probably meant to be. It is only a hint, since a payload can have
 * a field named `payload` or `0`, and a value can end with a comma. Quoted text is left alone.
 */
export function suggestPayloadConditions(
  text: string,
): { readonly where: string; readonly reason: string } | undefined {
  const rules = new Set<string>();
  let where = text;
  for (const [{ source }, replacement, rule] of LIKELY_MISTAKES)
    where = where.replaceAll(new RegExp(`${QUOTED}|${source}`, "g"), (match) => {
      if (match.startsWith('"')) return match;
      rules.add(rule);
      return replacement;
    });
  return rules.size === 0 ? undefined : { where: where.trim(), reason: [...rules].join(" ") };
}
