/** Expands the references to other variables in a value of an env file. */

type LookUp = (name: string) => string | undefined;

/** `\$`, `$$`, `$NAME`, `${NAME}`, the start of `${NAME:-default}`, or any other character. */
const TOKEN_PATTERN = /\\\$|\$\$(?!\{)|\$\w+|\$\{[\w.]+(\}|:?[-+])|./gs;

/**
 * Expands `$NAME`, `${NAME}`, `${NAME:-default}` and `${NAME:+alternative}`, which may be nested.
 * Unlike dotenv-expand, it leaves `$$` and an unset `$NAME` as they are, and never expands a result
 * again, because a password may look like a reference.
 *
 * @param keepsUnset If true, an unset `${NAME}` stays too, instead of becoming empty.
 */
export function expandReferences(text: string, lookUp: LookUp, keepsUnset: boolean): string {
  const parts: string[] = [];
  /** Where in `parts` each brace that is still open begins. */
  const openings: number[] = [];
  for (const [token] of text.matchAll(TOKEN_PATTERN)) {
    const start = token === "}" ? openings.pop() : undefined;
    if (/\{$|^\$.*[-+]$/.test(token)) openings.push(parts.length);
    parts.push(
      start === undefined
        ? expandToken(token, lookUp, keepsUnset)
        : closeBrace(parts.splice(start), lookUp),
    );
  }
  return parts.join("");
}

function expandToken(token: string, lookUp: LookUp, keepsUnset: boolean): string {
  if (token === "\\$") return "$";
  const [, name] = /^\$\{?([\w.]+)\}?$/.exec(token) ?? [];
  if (name === undefined) return token;
  return lookUp(name) ?? (token.endsWith("}") && !keepsUnset ? "" : token);
}

function closeBrace([opening = "", ...parts]: readonly string[], lookUp: LookUp): string {
  const [name] = /[\w.]+/.exec(opening) ?? [];
  const inner = parts.join("");
  if (name === undefined) return `{${inner}}`;
  const value = lookUp(name) ?? "";
  return opening.endsWith("-") ? value || inner : value && inner;
}
