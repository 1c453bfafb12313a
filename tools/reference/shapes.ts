/** What a type is made of: its members, its variants and its signatures, wherever they are declared. */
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

/** Generic types that stand for their first argument, as far as a reader cares. */
export const WRAPPERS: ReadonlySet<string> = new Set([
  "Awaited",
  "NoInfer",
  "NonNullable",
  "Omit",
  "Readonly",
]);

/** The declaration of src/ that a type names. */
export function targetOf(type: SomeType | undefined): DeclarationReflection | undefined {
  if (type?.type !== "reference" || type.refersToTypeParameter) return undefined;
  return type.reflection instanceof DeclarationReflection ? type.reflection : undefined;
}

/** Whether a declaration has `@deprecated`, or all its signatures have. */
export const isDeprecated = (declaration: Reflection): boolean =>
  declaration.comment?.getTag("@deprecated") !== undefined ||
  (declaration instanceof DeclarationReflection &&
    declaration.signatures?.every(isDeprecated) === true);

/** The properties and methods that a user reads or writes. Those with a symbol or `never` only steer the compiler. */
export function membersOf(declaration: DeclarationReflection): readonly DeclarationReflection[] {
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
  if (type?.type === "reflection") return membersOf(type.declaration);
  if (type?.type === "intersection") {
    const all = type.types.flatMap(membersOfType);
    return all.filter(({ name }, index) => all.findIndex((one) => one.name === name) === index);
  }
  if (type?.type === "conditional") return membersOfType(type.falseType);
  if (type?.type !== "reference") return [];
  const target = targetOf(type);
  return target === undefined ? membersOfGeneric(type) : membersOf(target);
}

function membersOfGeneric(type: ReferenceType): readonly DeclarationReflection[] {
  const [object, keys] = type.typeArguments ?? [];
  const named = ({ name }: Reflection): boolean => String(keys).includes(`"${name}"`);
  if (type.name === "Pick") return membersOfType(object).filter(named);
  if (!WRAPPERS.has(type.name) && type.name !== "Partial") return [];
  return membersOfType(object).filter((member) => !named(member));
}

/** The members that a type spells out in braces, also in a list, a union or a promise. They have no heading to link to. */
export function inlineMembersOf(type: SomeType | undefined): readonly DeclarationReflection[] {
  if (type?.type === "reflection") return isQueue(type) ? [] : membersOf(type.declaration);
  if (type?.type === "union" || type?.type === "intersection")
    return type.types.flatMap(inlineMembersOf);
  return type === undefined ? [] : contentsOf(type).flatMap(inlineMembersOf);
}

function contentsOf(type: SomeType): readonly SomeType[] {
  if (type.type === "array") return [type.elementType];
  if (type.type === "typeOperator") return [type.target];
  return type.type === "reference" && type.name === "Promise" ? (type.typeArguments ?? []) : [];
}

/** Whether a type lists the parts of a queue that some function needs. */
export const isQueue = (type: SomeType): boolean =>
  membersOfType(type).filter(({ name }) => name === "jobs" || name === "tables").length === 2 &&
  targetOf(type)?.name.endsWith("Options") !== true;

/** Whether a type is deprecated, or requires a member that is. */
export const isEarlierForm = (type: SomeType): boolean =>
  [targetOf(type) ?? [], membersOfType(type).filter(({ flags }) => !flags.isOptional)]
    .flat()
    .some(isDeprecated);

/** The alternatives of a union that are not deprecated, with those of the unexported unions in it. */
export function variantsOf(type: SomeType): readonly SomeType[] {
  if (type.type === "union")
    return type.types.filter((one) => !isEarlierForm(one)).flatMap(variantsOf);
  const target = targetOf(type);
  return target?.type?.type === "union" && !isExported(target) ? variantsOf(target.type) : [type];
}

/** The ways to call a function, a method, or a property that holds a function. */
export function signaturesOf(declaration: DeclarationReflection): readonly SignatureReflection[] {
  const { signatures, type, children } = declaration;
  const construct = children?.find(({ kind }) => kind === ReflectionKind.Constructor);
  const inline = type?.type === "reflection" ? type.declaration.signatures : undefined;
  return signatures ?? inline ?? construct?.signatures ?? [];
}

/** The comment of a declaration. That of a function may belong to its signature. */
export const commentOf = (declaration: DeclarationReflection): Comment | undefined =>
  declaration.comment ?? signaturesOf(declaration).find(({ comment }) => comment)?.comment;

/** Where a member is declared. It is the same in each type that inherits the member. */
export const positionOf = ({ sources, name }: DeclarationReflection): string =>
  `src/${sources?.[0]?.fileName}:${sources?.[0]?.line}: ${name}`;

/** Whether a member is a function that the library provides, in contrast to an optional callback. */
export const isMethod = (member: DeclarationReflection): boolean =>
  !member.flags.isOptional && signaturesOf(member).length > 0;
