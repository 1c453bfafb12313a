/**
 * Makes our SQL independent of the app's `search_path`, which its triggers and policies need.
 *
 * Having `pg_catalog` first in the path is not enough. PostgreSQL picks the overload that fits best
 * from all schemas, so an app's `unnest(bigint[])` would beat the built-in `unnest(anyarray)`.
 */

/** Syntax that looks like a function call, and cannot be qualified. */
const KEYWORDS =
  /^(all|any|array|bit|cast|coalesce|exists|extract|greatest|least|nullif|row|values)$/;

/**
 * `operator(pg_catalog.*)` would lose the precedence of these. Their operands must have exactly the
 * types of a built-in operator instead, which `test/source/statements.test.ts` checks.
 */
const STANDARD_OPERATORS = /^([-+*/%^<>=]|<=|>=|<>|=>)$/;

/** Literals, quoted names, comments, aliases and qualified names, which stay as they are. */
const SKIPPED = String.raw`'[^']*'|"[^"]*"|/\*.*?\*/|\bas \w+|\boperator\(.*?\)|\.\w+`;
const TOKENS = new RegExp(String.raw`${SKIPPED}|\b(\w+)\(| ?([-+*/<>=~!@#%^&|?]+) ?`, "g");

/** Adds `pg_catalog` to the functions and operators of SQL that is on one line. */
export const qualifyBuiltIns = (sql: string): string =>
  sql.replaceAll(
    TOKENS,
    (token: string, name: string | undefined, operator: string | undefined, at: number) => {
      if (operator !== undefined)
        return STANDARD_OPERATORS.test(operator) ? token : ` operator(pg_catalog.${operator}) `;
      if (name === undefined || KEYWORDS.test(name)) return token;
      // With several arrays, `unnest` is syntax too, which always calls the built-in function.
      if (name === "unnest" && hasSeveralArguments(sql.slice(at))) return token;
      return `pg_catalog.${token}`;
    },
  );

function hasSeveralArguments(call: string): boolean {
  let depth = 0;
  for (const [token] of call.matchAll(/'[^']*'|[()[\],]/g)) {
    if ("([".includes(token)) depth += 1;
    if (")]".includes(token)) depth -= 1;
    if (depth === 0) break;
    if (depth === 1 && token === ",") return true;
  }
  return false;
}
