/** Copies the `relations` option of an app's `db` on Drizzle 1.0, with what it refers to. */
import { posix } from "node:path";
import { namesIn, readLinesAfter } from "./expressions.js";

const IMPORT = /^import ([^;"]+) from "([^"]+)";$/gm;

/** The option, and not the same word in a list of imports or exports. */
export const readRelationsOption = (code: string): string | undefined =>
  readLinesAfter(
    code.replaceAll(/^(import [^;]*|export \{[^;]*);/gm, ""),
    /(?<!const )[{,]\s*(relations: |(?=relations\s*[,}]))/,
  );

/**
 * Returns the imports and constants that `expression` needs in `folder`, or undefined if it depends
 * on anything else. The app's module itself is never imported, since a worker cannot use it.
 *
 * @param code The code of `file`, from `normalizeCode`.
 */
export function copyDeclarations(
  expression: string,
  { file, code, folder }: Readonly<Record<"file" | "code" | "folder", string>>,
): readonly string[] | undefined {
  const imports = listImports(code, posix.relative(folder, posix.dirname(file)));
  const needed = new Set(namesIn(expression));
  const constants = new Map<number, string>();
  // The loop also visits the names that it adds.
  for (const name of needed) {
    if (imports.has(name)) continue;
    const start = new RegExp(`^(export )?const ${name.replaceAll("$", "[$]")} = `, "m");
    const value = readLinesAfter(code, start) ?? "";
    if (!/^(defineRelations|\{)/.test(value)) return undefined;
    constants.set(code.search(start), `\nconst ${name} = ${value};`);
    for (const used of namesIn(value)) needed.add(used);
  }
  return [
    ...[...imports].flatMap(([name, statement]) => (needed.has(name) ? statement : [])),
    ...[...constants].sort(([a], [b]) => a - b).map(([, statement]) => statement),
  ];
}

/** Maps each imported name to its own statement, with `base` in front of a relative path. */
const listImports = (code: string, base: string): ReadonlyMap<string, string> =>
  new Map(
    [...code.matchAll(IMPORT)].flatMap(([, clause = "", from = ""]) => {
      const moved = posix.join(base, from).replace(/^(?!\.\.?(\/|$))/, "./");
      return [...clause.matchAll(/(?:[\w$*]+ as )?([\w$]+)/g)].map((match) => {
        const binding = clause.slice(0, match.index).includes("{") ? `{ ${match[0]} }` : match[0];
        return [
          String(match[1]),
          `import ${binding} from "${from.startsWith(".") ? moved : from}";`,
        ] as const;
      });
    }),
  );
