/** Reads JavaScript that esbuild has compiled. */
import { type AnyNode, type Comment, type Program, parse } from "acorn";

/** Returns undefined for syntax that the runtime knows but the parser does not. */
export function parseCode(code: string, comments: Comment[] = []): Program | undefined {
  try {
    return parse(code, {
      ecmaVersion: "latest",
      sourceType: "module",
      allowReturnOutsideFunction: true,
      onComment: comments,
    });
  } catch {
    return undefined;
  }
}

/** Returns a node's children, without the identifiers that only name a property or a label. */
export function childrenOf(node: AnyNode): readonly AnyNode[] {
  const isComputed = "computed" in node && node.computed;
  return Object.entries(node)
    .flatMap(([key, value]) => (!isComputed && NAME_KEYS.has(key) ? [] : value))
    .filter((child) => typeof child?.type === "string");
}

const NAME_KEYS = new Set(["key", "property", "label"]);

/** Returns a node and everything in it. */
export function listNodes(root: AnyNode): readonly AnyNode[] {
  const nodes = [root];
  for (const node of nodes) for (const child of childrenOf(node)) nodes.push(child);
  return nodes;
}
