/** Formats SQL for readable snapshot diffs, regardless of how the source code wraps it. */

const MAX_LINE_WIDTH = 110;

const BEFORE_CLAUSE =
  / (?=(?:select|(?<!distinct |delete )from|where|(?:(?:left|cross) |(?<!left |cross ))join|group by|having|order by|limit|union|returning|set|values|on conflict|insert into|delete from|for (?:no key|key|update|share))\b)|(?<=;) /;
const BEFORE_TERM = / (?=(?:and|or|when|else)\b)|(?<=,) /;

/** Strips comments from SQL and collapses whitespace. */
export const compactSql = (sql: string): string =>
  sql.replaceAll(/--.*$/gm, "").replaceAll(/\s+/g, " ").trim();

/**
 * Replaces string literals and parenthesized groups with the placeholders `‹0›`, `‹1›` and so on.
 */
function extractGroups(sql: string): { readonly frame: string; readonly parts: readonly string[] } {
  const parts: string[] = [];
  let frame = "";
  let part = "";
  let depth = 0;
  for (const [token] of sql.matchAll(/'[^']*'|[^'()]+|./g)) {
    if (token === "(") depth += 1;
    if (token === ")") depth -= 1;
    part += token;
    if (depth > 0) continue;
    frame += /^['(]/.test(part) ? `‹${parts.push(part) - 1}›` : part;
    part = "";
  }
  return { frame: frame + part, parts };
}

function formatGroup(part: string, indent: string): string {
  if (part.length <= MAX_LINE_WIDTH || part.startsWith("'")) return part;
  return `(\n${layOut(part.slice(1, -1).trim(), `${indent}  `)}\n${indent})`;
}

function layOut(sql: string, indent: string): string {
  const { frame, parts } = extractGroups(sql);
  const expand = (line: string, print = (part: string): string => part): string =>
    line.replaceAll(/‹(\d+)›/g, (_, index: string) => print(parts[Number(index)] ?? ""));
  return frame
    .split(BEFORE_CLAUSE)
    .flatMap((clause) =>
      expand(clause).length > MAX_LINE_WIDTH ? clause.split(BEFORE_TERM) : clause,
    )
    .map((line) => indent + expand(line, (part) => formatGroup(part, indent)))
    .join("\n");
}

/** Prints one clause per line, and indents long parenthesized groups. */
export const formatSql = (sql: string): string => layOut(compactSql(sql), "");
