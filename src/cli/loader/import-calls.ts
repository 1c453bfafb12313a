/** Finds the calls with which a file loads other files, and what is known of their paths. */
import { extname } from "node:path";
import type { AnyNode } from "acorn";
import { listNodes, parseCode } from "./syntax.js";

/** A quick test that spares most files from being parsed. */
export const mayLoadFilesItself = (source: string): boolean =>
  /\b(import|require)\s*\((?!\s*(["'])[^"'\n]*\2\s*[,)])|createRequire|import\.meta\.glob|\b(fork|Worker)\(/.test(
    source,
  );

export interface Call {
  /** The function. The result of `createRequire`, which esbuild does not follow, has that name. */
  readonly name: string;
  readonly start: number;
  readonly text: string;
  /** The first argument, with "*" for each part that is computed. */
  readonly pattern: string;
  readonly isLiteral: boolean;
}

/** Returns the calls that load a file, last first, so that each can be edited in place. */
export function listCalls(code: string): readonly Call[] {
  const program = parseCode(code);
  const nodes = program === undefined ? [] : listNodes(program);
  const textOf = ({ start, end }: AnyNode): string => code.slice(start, end);
  const constants = findConstants(nodes);
  const nameOf = (callee: AnyNode): string => {
    const text = textOf(constants.get(textOf(callee)) ?? callee);
    if (/^[\w.]*createRequire\(.*\)$/.test(text)) return "createRequire";
    if (textOf(callee) === "require" && constants.has("require")) return "";
    return /^(require|import\.meta\.glob)$|\b(fork|Worker)$/.exec(textOf(callee))?.[0] ?? "";
  };
  const calls = nodes.flatMap((node): Call[] => {
    const [name, argument] =
      node.type === "ImportExpression"
        ? ["import", node.source]
        : "callee" in node
          ? [nameOf(node.callee), node.arguments[0]]
          : [];
    if (!name || argument === undefined) return [];
    const text = textOf(node).replace(/\s+/g, " ");
    const pattern = toPattern(argument, constants);
    return [{ name, start: node.start, text, pattern, isLiteral: isLiteral(argument) }];
  });
  return calls.sort((a, b) => b.start - a.start);
}

const isLiteral = (node: AnyNode): boolean =>
  node.type === "ConditionalExpression"
    ? isLiteral(node.consequent) && isLiteral(node.alternate)
    : node.type === "Literal" || (node.type === "TemplateLiteral" && node.quasis.length === 1);

type Constants = ReadonlyMap<string, AnyNode | undefined>;

/** Returns the value of each constant whose name has no other meaning in the file. */
function findConstants(nodes: readonly AnyNode[]): Constants {
  const constants = new Map<string, AnyNode | undefined>();
  const declare = (target: AnyNode, value?: AnyNode | null): void => {
    for (const node of listNodes(target)) {
      if (node.type !== "Identifier") continue;
      const isKnown = node === target && !constants.has(node.name);
      constants.set(node.name, (isKnown && value) || undefined);
    }
  };
  for (const node of nodes) {
    for (const name of listOtherDeclarations(node)) declare(name);
    if (node.type === "VariableDeclaration")
      for (const { id, init } of node.declarations)
        declare(id, node.kind === "const" ? init : null);
  }
  return constants;
}

function listOtherDeclarations(node: AnyNode): readonly AnyNode[] {
  if ("params" in node) return [...node.params, ...(node.id ? [node.id] : [])];
  return node.type === "ImportDeclaration" ? node.specifiers : [];
}

function toPattern(node: AnyNode, constants: Constants): string {
  const of = (part: AnyNode | undefined): string => (part ? toPattern(part, constants) : "");
  if (node.type === "Literal") return String(node.value);
  if (node.type === "BinaryExpression") return of(node.left) + of(node.right);
  if (node.type === "TemplateLiteral")
    return node.quasis.map(({ value }, at) => value.cooked + of(node.expressions[at])).join("");
  // In `join(folder, "a.json")` and `new URL("a.json", url)`, at least the extension is known.
  if ("callee" in node)
    return `*${extname(of(node.arguments.at(node.type === "NewExpression" ? 0 : -1)))}`;
  const value = node.type === "Identifier" && constants.get(node.name);
  return value && value.end <= node.start ? of(value) : "*";
}
