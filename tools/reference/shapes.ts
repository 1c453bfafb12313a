/** Resolves the members, union variants and signatures of TypeDoc types. */
import {
  type Comment,
  DeclarationReflection,
  type ReferenceType,
  type Reflection,
  ReflectionKind,
  type SignatureReflection,
  type SomeType,
} from "typedoc";
import { isExported } from "./read-api.js";

/** Utility types that are displayed as their first type argument. */
export const TRANSPARENT_TYPES: ReadonlySet<string> = new Set([
  "Awaited",
  "DefinedFilter",
  "NoInfer",
  "NonNullable",
  "Omit",
  "Readonly",
]);

/** Resolves a type reference to its declaration in src/. */
export function resolveReference(type: SomeType | undefined): DeclarationReflection | undefined {
  if (type?.type !== "reference" || type.refersToTypeParameter) return undefined;
  return type.reflection instanceof DeclarationReflection ? type.reflection : undefined;
}

/** Returns the user-facing members, omitting type-level markers such as symbol keys and `never`. */
export function getMembers(declaration: DeclarationReflection): readonly DeclarationReflection[] {
  const members = declaration.children ?? membersOfType(declaration.type);
  return members.filter(
    ({ name, type, kind }) =>
      !/^(\[|__|~)/.test(name) &&
      kind !== ReflectionKind.Constructor &&
      !(type?.type === "intrinsic" && ["never", "undefined"].includes(type.name)),
  );
}

/** The members of an object type, an intersection, or a `Pick` or `Omit` of these. */
export function membersOfType(type: SomeType | undefined): readonly DeclarationReflection[] {
  if (type?.type === "reflection") return getMembers(type.declaration);
  if (type?.type === "intersection") {
    const all = type.types.flatMap(membersOfType);
    return all.filter(({ name }, index) => all.findIndex((item) => item.name === name) === index);
  }
  if (type?.type === "conditional") return membersOfType(type.falseType);
  if (type?.type !== "reference") return [];
  const target = resolveReference(type);
  return target === undefined ? membersOfGeneric(type) : getMembers(target);
}

function membersOfGeneric(type: ReferenceType): readonly DeclarationReflection[] {
  const [object, keys] = type.typeArguments ?? [];
  const named = ({ name }: Reflection): boolean => String(keys).includes(`"${name}"`);
  if (type.name === "Pick") return membersOfType(object).filter(named);
  if (!TRANSPARENT_TYPES.has(type.name) && type.name !== "Partial") return [];
  return membersOfType(object).filter((member) => !named(member));
}

/**
 * Returns the members of inline object types, also inside arrays, unions and promises. They have no
 * heading to link to.
 */
export function getInlineMembers(type: SomeType | undefined): readonly DeclarationReflection[] {
  if (type?.type === "reflection") return isQueue(type) ? [] : getMembers(type.declaration);
  if (type?.type === "union" || type?.type === "intersection")
    return type.types.flatMap(getInlineMembers);
  return type === undefined ? [] : getElementTypes(type).flatMap(getInlineMembers);
}

function getElementTypes(type: SomeType): readonly SomeType[] {
  if (type.type === "array") return [type.elementType];
  if (type.type === "typeOperator") return [type.target];
  return type.type === "reference" && type.name === "Promise" ? (type.typeArguments ?? []) : [];
}

/** Whether a type is a structural subset of `Queue`. */
export const isQueue = (type: SomeType): boolean =>
  membersOfType(type).filter(({ name }) => name === "jobs" || name === "tables").length === 2 &&
  resolveReference(type)?.name.endsWith("Options") !== true;

/** Returns a union's variants, flattening unexported nested unions. */
export function getVariants(type: SomeType): readonly SomeType[] {
  if (type.type === "union") return type.types.flatMap(getVariants);
  const target = resolveReference(type);
  return target?.type?.type === "union" && !isExported(target) ? getVariants(target.type) : [type];
}

/** Returns the signatures of a function, method, constructor or function-valued property. */
export function getSignatures(declaration: DeclarationReflection): readonly SignatureReflection[] {
  const { signatures, type, children } = declaration;
  const construct = children?.find(({ kind }) => kind === ReflectionKind.Constructor);
  const inline = type?.type === "reflection" ? type.declaration.signatures : undefined;
  return signatures ?? inline ?? construct?.signatures ?? [];
}

/**
 * Returns a declaration's doc comment. TypeDoc may attach a function's comment to its signature.
 */
export const getComment = (declaration: DeclarationReflection): Comment | undefined =>
  declaration.comment ?? getSignatures(declaration).find(({ comment }) => comment)?.comment;

/** Returns a member's source position, which identifies it across the types that inherit it. */
export const sourcePosition = ({ sources, name }: DeclarationReflection): string =>
  `src/${sources?.[0]?.fileName}:${sources?.[0]?.line}: ${name}`;

/**
 * Whether a member is a function that the library provides, in contrast to an optional callback.
 */
export const isMethod = (member: DeclarationReflection): boolean =>
  !member.flags.isOptional && getSignatures(member).length > 0;
