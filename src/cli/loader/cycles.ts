/**
 * Finds the import cycles that behave differently in a bundle, by following its top-level code.
 * Cycles whose files use each other only inside functions, as schema files do, are harmless.
 *
 * - esbuild declares constants with `var`, so an early read gives undefined where Node throws.
 * - It wraps each file that a lazy import can reach in a function. After a top-level await, two
 *   such functions can wait for each other forever.
 */
import type { AnyNode, Comment, FunctionExpression, Program } from "acorn";
import type { Draft } from "./final-build.js";
import { childrenOf, parseCode } from "./syntax.js";

/** Something that a file does while it loads. To read the name of a wrapped file is to load it. */
interface Effect {
  readonly type: "read" | "set" | "await";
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
  /** The file that initialises each top-level variable. */
  readonly owners: ReadonlyMap<string, string>;
}

const HANGS = "In a bundle, importing them never finishes.";
export const isHangWarning = (warning: string): boolean => warning.includes(HANGS);

/** Returns a warning for each harmful cycle. */
export function checkCycles({ code, inputs }: Draft): readonly string[] {
  const comments: Comment[] = [];
  const program = hasCycle(inputs) ? parseCode(code, comments) : undefined;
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

function hasCycle(inputs: Draft["inputs"]): boolean {
  const isOpen = new Map<string, boolean>();
  const closesCycle = (file: string): boolean => {
    if (isOpen.has(file)) return isOpen.get(file) === true;
    isOpen.set(file, true);
    for (const { path, kind } of inputs[file]?.imports ?? [])
      if (kind === "import-statement" && closesCycle(path)) return true;
    isOpen.set(file, false);
    return false;
  };
  return Object.keys(inputs).some(closesCycle);
}

/** Applies effects in order, adding the variables and files that they finish to `ready`. */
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
        `${importer} and ${file} are in an import cycle that depends on a top-level await. ${HANGS} Break the cycle, or pass --no-bundle.`,
      );
  };
  const apply = (effect: Effect): void => {
    const { type, name, file } = effect;
    if (type === "await") awaits += 1;
    if (type === "set") ready.add(name);
    if (type !== "read" || ready.has(name)) return;
    const wrapped = bundle.wrapped.get(name);
    const owner = bundle.owners.get(name) ?? file;
    if (wrapped !== undefined) load(effect, wrapped);
    else if (owner !== file)
      warnings.push(
        `${file} reads ${name} before ${owner} has set it, because of an import cycle. It gets undefined. Break the cycle, or pass --no-bundle to get Node's error.`,
      );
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
    const wrapper = findWrapper(part);
    const effects = listEffects(wrapper?.body ?? part, file);
    if (wrapper === undefined) for (const effect of effects) startup.push(effect);
    else wrapped.set(listDeclared(part).join(), { file, isAsync: wrapper.async, effects });
  }
  const variables = new Set(parts.flatMap(listDeclared));
  const sets = [startup, ...[...wrapped.values()].map(({ effects }) => effects)]
    .flat()
    .filter(({ type, name }) => type === "set" && variables.has(name));
  return { startup, wrapped, owners: new Map(sets.map((set) => [set.name, set.file])) };
}

const listDeclared = (node: AnyNode): readonly string[] =>
  node.type === "VariableDeclarator" ? listTargets(node.id) : [];

function listTargets(pattern: AnyNode): readonly string[] {
  if (pattern.type === "Identifier") return [pattern.name];
  if (pattern.type === "AssignmentPattern") return listTargets(pattern.left);
  return pattern.type === "MemberExpression" ? [] : childrenOf(pattern).flatMap(listTargets);
}

/** Recognises `init_file = __esm({ "file.ts"() { … } })`. */
function findWrapper(node: AnyNode): FunctionExpression | undefined {
  if (node.type !== "VariableDeclarator" || node.init?.type !== "CallExpression") return undefined;
  const { callee, arguments: args } = node.init;
  if (callee.type !== "Identifier" || callee.name !== "__esm") return undefined;
  return args.flatMap(childrenOf).flatMap(childrenOf)[0] as FunctionExpression;
}

function listEffects(root: AnyNode, file: string): readonly Effect[] {
  const effects: Effect[] = [];
  const assign = (target: AnyNode, value: AnyNode | null | undefined): void => {
    if (!value) return;
    visit(value);
    for (const name of listTargets(target)) effects.push({ type: "set", name, file });
  };
  const visit = (node: AnyNode): void => {
    if (node.type === "Identifier") effects.push({ type: "read", name: node.name, file });
    else if (node.type === "VariableDeclarator") assign(node.id, node.init);
    else if (node.type === "AssignmentExpression") assign(node.left, node.right);
    else if (runsAtLoad(node)) childrenOf(node).forEach(visit);
    if (node.type === "AwaitExpression") effects.push({ type: "await", name: "", file });
  };
  visit(root);
  return effects;
}

const runsAtLoad = (node: AnyNode): boolean =>
  node.type === "PropertyDefinition" ? node.static : !/Function|ImportDeclaration/.test(node.type);
