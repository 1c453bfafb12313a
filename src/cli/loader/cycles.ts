/**
 * Finds the files in import cycles, and the cycles that hang in a bundle. esbuild wraps each file
 * that a lazy import can reach in a function. After a top-level await, two such functions can wait
 * for each other forever.
 */
import type { AnyNode, Comment, FunctionExpression, Identifier, Program } from "acorn";
import type { ImportGraph } from "./load-order.js";
import { childrenOf, parseCode } from "./syntax.js";

/** Returns the files that import themselves, through any number of others (Tarjan's algorithm). */
export function findCyclicFiles(graph: ImportGraph): readonly string[] {
  const cyclic: string[] = [];
  const stack: string[] = [];
  const depths = new Map<string, number>();
  /** Returns the lowest position in the stack to which the file leads back. */
  const visit = (file: string): number => {
    const known = depths.get(file);
    if (known !== undefined) return known;
    const depth = stack.push(file) - 1;
    depths.set(file, depth);
    const imports = (graph[file]?.imports ?? []).filter(({ kind }) => kind === "import-statement");
    const lowest = Math.min(...imports.map(({ path }) => visit(path)));
    if (lowest <= depth) cyclic.push(file);
    if (lowest >= depth) for (const done of stack.splice(depth)) depths.set(done, Infinity);
    return lowest;
  };
  for (const file of Object.keys(graph)) visit(file);
  return cyclic;
}

/** Something that a file does while it loads. To read the name of a wrapped file is to load it. */
interface Effect {
  readonly type: "read" | "await";
  readonly name: string;
  readonly file: string;
}

interface WrappedFile {
  readonly file: string;
  readonly isAsync: boolean;
  readonly effects: readonly Effect[];
}

interface Bundle {
  readonly startup: readonly Effect[];
  /** By the name of their function. */
  readonly wrapped: ReadonlyMap<string, WrappedFile>;
}

/** Follows the top-level code of a bundle, and returns a warning for each cycle that would hang. */
export function findHangs(code: string, inputs: ImportGraph): readonly string[] {
  const comments: Comment[] = [];
  const program = findCyclicFiles(inputs).length > 0 ? parseCode(code, comments) : undefined;
  if (program === undefined) return [];
  // esbuild names each file in a comment.
  const bundle = readBundle(
    program,
    comments.filter(({ value }) => Object.hasOwn(inputs, value.slice(1))),
  );
  const ready = new Set<string>();
  const warnings = follow(bundle.startup, bundle, ready);
  const lazyFiles = new Set(
    Object.values(inputs)
      .flatMap(({ imports }) => imports.filter(({ kind }) => kind !== "import-statement"))
      .map(({ path }) => path),
  );
  // Any lazy import may be the first to run.
  for (const [name, { file }] of bundle.wrapped)
    if (lazyFiles.has(file))
      warnings.push(...follow([{ type: "read", name, file }], bundle, new Set(ready)));
  return [...new Set(warnings)];
}

/** Applies effects in order, adding the files that they finish to `ready`. */
function follow(start: readonly Effect[], bundle: Bundle, ready: Set<string>): string[] {
  const warnings: string[] = [];
  let awaits = 0;
  const awaitsBefore = new Map<string, number>();
  const load = (
    { name, file: importer }: Effect,
    { file, isAsync, effects }: WrappedFile,
  ): void => {
    if (!awaitsBefore.has(name)) {
      awaitsBefore.set(name, awaits);
      effects.forEach(apply);
      ready.add(name);
      // Before its first await, the function has not yet returned a promise to wait for.
    } else if (isAsync && awaitsBefore.get(name) !== awaits)
      warnings.push(
        `${importer} and ${file} are in an import cycle that depends on a top-level await. In a bundle, importing them never finishes. Break the cycle, or pass --no-bundle.`,
      );
  };
  const apply = (effect: Effect): void => {
    if (effect.type === "await") awaits += 1;
    const wrapped = bundle.wrapped.get(effect.name);
    if (wrapped !== undefined && !ready.has(effect.name)) load(effect, wrapped);
  };
  start.forEach(apply);
  return warnings;
}

function readBundle(program: Program, headings: Comment[]): Bundle {
  const startup: Effect[] = [];
  const wrapped = new Map<string, WrappedFile>();
  const parts = program.body.flatMap((node): AnyNode[] =>
    node.type === "VariableDeclaration" ? node.declarations : [node],
  );
  let file = "";
  for (const part of parts) {
    while (headings[0] !== undefined && headings[0].start < part.start)
      file = String(headings.shift()?.value.slice(1));
    const [name, wrapper] = findWrapper(part) ?? [""];
    const effects = listEffects(wrapper?.body ?? part, file);
    if (wrapper === undefined) for (const effect of effects) startup.push(effect);
    else wrapped.set(name, { file, isAsync: wrapper.async, effects });
  }
  return { startup, wrapped };
}

/** Recognises `init_file = __esm({ "file.ts"() { … } })`. */
function findWrapper(node: AnyNode): readonly [name: string, FunctionExpression] | undefined {
  if (node.type !== "VariableDeclarator" || node.init?.type !== "CallExpression") return undefined;
  const { callee, arguments: args } = node.init;
  if (callee.type !== "Identifier" || callee.name !== "__esm") return undefined;
  const [wrapper] = args.flatMap(childrenOf).flatMap(childrenOf);
  return [(node.id as Identifier).name, wrapper as FunctionExpression];
}

function listEffects(root: AnyNode, file: string): readonly Effect[] {
  const effects: Effect[] = [];
  const visit = (node: AnyNode): void => {
    if (node.type === "Identifier") effects.push({ type: "read", name: node.name, file });
    else if (runsAtLoad(node)) childrenOf(node).forEach(visit);
    if (node.type === "AwaitExpression") effects.push({ type: "await", name: "", file });
  };
  visit(root);
  return effects;
}

const runsAtLoad = (node: AnyNode): boolean =>
  node.type === "PropertyDefinition" ? node.static : !/Function|ImportDeclaration/.test(node.type);
