/**
 * Reads expressions from code that `normalizeCode` has formatted. The value of a config shows only
 * what applies on this machine, while its code also shows what applies in production.
 */

const STRING = String.raw`"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'`;
const TOKEN = new RegExp(String.raw`${STRING}|\x60[^\x60]*\x60|[^]`, "g");
const IDENTIFIER = new RegExp(String.raw`${STRING}|(?<![.\w])[A-Za-z_]\w*\b(?![:(])`, "g");
const MAX_INLINING_DEPTH = 4;

/** Returns the expression that follows the first match of `start`. */
function readAfter(code: string, start: RegExp): string | undefined {
  const match = start.exec(code);
  if (match === null) return undefined;
  let [expression, depth] = ["", 0];
  for (const [token] of code.slice(match.index + match[0].length).matchAll(TOKEN)) {
    if (depth === 0 && ",;)]}".includes(token)) break;
    if ("([{".includes(token)) depth++;
    if (")]}".includes(token)) depth--;
    expression += token;
  }
  return expression.trim().replaceAll(/\s+/g, " ");
}

function inlineConstants(code: string, expression: string, depth: number): string {
  if (depth === 0) return expression;
  return expression.replaceAll(IDENTIFIER, (name: string, at: number) => {
    if (/^["']|env$/i.test(name)) return name;
    if (new RegExp(String.raw`\{[^{}]*\b${name}\b(?! ?[=:])[^{}]*\} = process\.env;`).test(code))
      return `process.env.${name}`;
    const value = readAfter(code, new RegExp(`const ${name} = `));
    const isObjectAccess = value?.startsWith("{") && expression[at + name.length] === ".";
    if (value === undefined || isObjectAccess) return name;
    const inlined = inlineConstants(code, value, depth - 1);
    return name !== expression && /^[^{].* /.test(inlined) ? `(${inlined})` : inlined;
  });
}

/** Returns the code of the first property named `key`, with the file's constants inlined. */
export function readProperty(code: string, key: string): string | undefined {
  const start = new RegExp(String.raw`[{,]\s*("?${key}"?: |(?=${key}\s*[,}]))`);
  const expression = readAfter(code, start);
  return (
    expression &&
    inlineConstants(code, expression, MAX_INLINING_DEPTH).replaceAll(/env\["(\w+)"\]/g, "env.$1")
  );
}

/** The names that look like environment variables, whether read directly or through a wrapper. */
export const variablesIn = (code: string): string[] => [
  ...new Set(
    code.match(
      /(?<=[eE]nv\.)[A-Z]\w+|(?<=process\.env\.)\w+|(?<=(^|[\s.{([])|[([]["'])[A-Z][A-Z\d]*_[A-Z\d_]+\b(?! =[^=])/g,
    ),
  ),
];

export const optionalVariable = (name: string): string => `process.env["${name}"]`;
export const requiredVariable = (name: string): string => `requireEnv("${name}")`;
