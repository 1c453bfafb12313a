/**
 * Makes a read of a constant that is not yet set throw, as in Node. esbuild turns each top-level
 * `const`, `let` and `class` into a `var`, which an import cycle would read as undefined.
 *
 * Only the source tells these from a real `var` or an `enum`, and only the bundle has their final
 * names. So a marker lists them in the source, and esbuild renames them in it.
 */
import type { AnyNode, Identifier, ObjectExpression, Program, Property } from "acorn";
import { childrenOf, listNodes, parseCode } from "./syntax.js";

/** The runtime has no such function, so the arguments are never evaluated. */
const MARKER = "__runtime.declare";

/**
 * Returns a statement to put first in a file, which lists its constants and its bare `let`s.
 *
 * @param code The file as plain JavaScript.
 */
export function createMarker(file: string, code: string = ""): string {
  const declarations = (parseCode(code)?.body ?? [])
    .map((node): AnyNode => ("declaration" in node && node.declaration) || node)
    .flatMap((node): readonly AnyNode[] => {
      if (node.type === "ClassDeclaration") return [node];
      return node.type === "VariableDeclaration" && node.kind !== "var" ? node.declarations : [];
    });
  const bare = declarations.filter((node) => "init" in node && node.init === null);
  const list = (nodes: readonly AnyNode[]): string =>
    nodes.flatMap((node) => listTargets(node).map(({ name }) => name)).join();
  return `${MARKER}?.(${JSON.stringify(file)}, { ${list(declarations)} }, [${list(bare)}]);`;
}

/** Text to insert into the bundle. It has no line break, so that the source map stays valid. */
type Insertion = readonly [position: number, text: string];

/** Gives each marked variable a placeholder as its first value, and checks each read for that. */
export function guardEarlyReads(code: string): string {
  const program = code.includes(MARKER) ? parseCode(code) : undefined;
  if (program === undefined) return code;
  const nodes = listNodes(program);
  const { placeholders, resets } = readMarkers(code, nodes, listVariables(program));
  const declarations = [...placeholders].map(([name, value]) => `var ${name} = ${value};`);
  const insertions: Insertion[] = [
    [0, ""],
    // The first line declares `__runtime`.
    [code.indexOf("\n"), declarations.join("")],
    ...resets,
    ...guardReads(nodes, new Set(placeholders.keys())),
  ];
  return insertions
    .sort(([a], [b]) => a - b)
    .map(([position, text], index) => text + code.slice(position, insertions[index + 1]?.[0]))
    .join("");
}

/** A marked name need not be among these. In CommonJS, for example, it remains a real constant. */
const listVariables = ({ body }: Program): ReadonlySet<string> =>
  new Set(
    body
      .flatMap((node) =>
        node.type === "VariableDeclaration" && node.kind === "var" ? node.declarations : [],
      )
      .flatMap(listTargets)
      .map(({ name }) => name),
  );

/** What esbuild writes for `export default`, up to the comment that names the next file. */
const DEFAULT_EXPORT = /^(?:var | {4})(\w+_default\d*) = |^\/\/ /m;

function readMarkers(
  code: string,
  nodes: readonly AnyNode[],
  variables: ReadonlySet<string>,
): { readonly placeholders: ReadonlyMap<string, string>; readonly resets: readonly Insertion[] } {
  const placeholders = new Map<string, string>();
  const resets: Insertion[] = [];
  const textOf = ({ start, end }: AnyNode): string => code.slice(start, end);
  for (const node of nodes) {
    if (node.type !== "CallExpression" || !code.startsWith(MARKER, node.start)) continue;
    const [file, declared, bare] = node.arguments as [AnyNode, ObjectExpression, AnyNode];
    const add = (name: string, original: string): unknown =>
      variables.has(name) &&
      placeholders.set(name, `__runtime.unset(${JSON.stringify(original)}, ${textOf(file)})`);
    const [, defaultName = ""] = DEFAULT_EXPORT.exec(code.slice(node.end)) ?? [];
    add(defaultName, "default");
    for (const { key, value } of declared.properties as Property[]) add(textOf(value), textOf(key));
    // In the bundle, nothing assigns to these when their file starts.
    const names = childrenOf(bare)
      .map(textOf)
      .filter((name) => variables.has(name));
    resets.push([node.start, names.map((name) => `${name} = void 0, `).join("")]);
  }
  return { placeholders, resets };
}

/** esbuild gives no local variable the name of a top-level one, so a name identifies it. */
function guardReads(nodes: readonly AnyNode[], names: ReadonlySet<string>): readonly Insertion[] {
  const targets = new Set<AnyNode>(nodes.flatMap(listTargets));
  return nodes.flatMap((node): Insertion[] => {
    const isShorthand = node.type === "Property" && node.shorthand;
    const read = isShorthand ? node.value : findUpdated(node);
    if (read.type !== "Identifier" || !names.has(read.name)) return [];
    if (isShorthand) return [[node.start, `${read.name}: `]];
    if (targets.has(node)) return [];
    return [
      [node.start, `(__runtime.assertSet(${read.name}), `],
      [node.end, ")"],
    ];
  });
}

/** `count++` and `cache ??= new Map()` read their variable too. Other nodes are returned as is. */
function findUpdated(node: AnyNode): AnyNode {
  if (node.type === "UpdateExpression") return node.argument;
  return node.type === "AssignmentExpression" && node.operator !== "=" ? node.left : node;
}

/** Returns the variables that a node itself declares or assigns. */
function listTargets(node: AnyNode): readonly Identifier[] {
  const { id, param, params = [], left, argument } = Object(node);
  const assigned = /^(AssignmentEx|For[IO]|Update)/.test(node.type) ? (left ?? argument) : null;
  return [id, param, ...params, assigned].filter(Boolean).flatMap(listNames);
}

function listNames(pattern: AnyNode): readonly Identifier[] {
  if (pattern.type === "Identifier") return [pattern];
  if (pattern.type === "AssignmentPattern") return listNames(pattern.left);
  if (pattern.type === "Property") return listNames(pattern.value);
  return pattern.type === "MemberExpression" ? [] : childrenOf(pattern).flatMap(listNames);
}
