/** Finds missing documentation in the public API. */
import { type DeclarationReflection, ReferenceReflection } from "typedoc";
import { getSection, getVisibleMembers } from "./kinds.js";
import type { Api } from "./read-api.js";
import {
  getComment,
  getInlineMembers,
  getSignatures,
  getVariants,
  isMethod,
  isQueue,
  membersOfType,
  resolveReference,
  sourcePosition,
} from "./shapes.js";

/**
 * Returns a message for each export, option or method that has no doc comment or appears on no
 * page, and for each optional option without a documented default.
 */
export function findDocGaps(api: Api, pages: ReadonlyMap<string, string>): readonly string[] {
  const text = [...pages.values()].join("\n");
  const exported = [...api.values()]
    .flat()
    .filter((item) => !(item instanceof ReferenceReflection));
  const methods = exported.flatMap(getVisibleMembers).filter(isMethod);
  const options = [
    ...exported.filter((item) => getSection(item) === "Options").flatMap(optionsOfType),
    ...[...exported, ...methods].flatMap(optionsOfCalls),
  ].flatMap(withNestedOptions);
  const isShown = (item: DeclarationReflection): boolean =>
    new RegExp(`^#+ (\\w+\\.)?${item.name}$|\\*\\*\`${item.name}\\??\`\\*\\*`, "m").test(text);
  const all = [...exported, ...methods, ...options];
  const gaps = [
    ...all.filter((item) => !getComment(item)?.summary.length).map(formatGap("has no comment")),
    ...all.filter((item) => !isShown(item)).map(formatGap("is on no page")),
    ...options.filter(lacksDefault).map(formatGap("has no @default")),
  ];
  return [...new Set(gaps)].sort();
}

const formatGap =
  (problem: string) =>
  (item: DeclarationReflection): string =>
    `${sourcePosition(item)} ${problem}.`;

const lacksDefault = (option: DeclarationReflection): boolean =>
  option.flags.isOptional && getComment(option)?.getTag("@default") === undefined;

/** Returns the members of an options type, across all variants if it is a union. */
function optionsOfType(type: DeclarationReflection): readonly DeclarationReflection[] {
  if (type.type?.type !== "union") return getVisibleMembers(type);
  const all = getVariants(type.type).flatMap(membersOfType);
  // An option shared by several variants is documented in the first.
  return all.filter(({ name }, index) => all.findIndex((item) => item.name === name) === index);
}

/**
 * The members of each parameter that is called `options` or the like, whether its type is exported
 * or not.
 */
function optionsOfCalls(owner: DeclarationReflection): readonly DeclarationReflection[] {
  return getSignatures(owner)
    .flatMap(({ parameters = [] }) => parameters)
    .filter(({ name }) => /^(options|spec|settings|filter|selection|__namedParameters)$/.test(name))
    .flatMap(({ type }) => (type === undefined ? [] : getVariants(type)))
    .flatMap(membersOfType);
}

/** Returns an option and all options nested in it, inline or through a named options type. */
function withNestedOptions(option: DeclarationReflection): readonly DeclarationReflection[] {
  const { type } = option;
  if (type === undefined || isQueue(type)) return [option];
  const named = getVariants(type)
    .flatMap((variant) => resolveReference(variant) ?? [])
    .filter((target) => getSection(target) === "Options")
    .flatMap(getVisibleMembers);
  return [option, ...[...getInlineMembers(type), ...named].flatMap(withNestedOptions)];
}
