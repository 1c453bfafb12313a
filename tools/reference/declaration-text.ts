/** Writes the part of a page that describes one export. */
import {
  type DeclarationReflection,
  type ParameterReflection,
  ReflectionKind,
  type SignatureReflection,
  type SomeType,
} from "typedoc";
import { commentBlocks } from "./comment-text.js";
import { getMethods, getSection, getVisibleMembers, INSTANCE_NAMES, isOpaque } from "./kinds.js";
import { findLinkableTypes, type LinkContext, link, linkedType, links } from "./links.js";
import { isExported } from "./read-api.js";
import {
  getComment,
  getInlineMembers,
  getSignatures,
  getVariants,
  membersOfType,
  sourcePosition,
} from "./shapes.js";
import { COMPUTED_PLACEHOLDER, callsText, nameText, typeText, valueText } from "./type-text.js";

/** Renders a declaration's heading and body as Markdown blocks. */
export function declarationBlocks(
  type: DeclarationReflection,
  site: LinkContext,
): readonly string[] {
  const { name } = type;
  const methods = getMethods(type);
  const fields = getVisibleMembers(type).filter((member) => !methods.includes(member));
  return [
    `### ${name}`,
    ...(getSignatures(type).length > 0
      ? callBlocks(callName(type), type, site)
      : commentBlocks(type.comment, site)),
    ...typeNotes(type),
    ...fieldBlocks(type, fields, site),
    ...(isOpaque(type) ? [] : aliasBlocks(type, site)),
    ...methods.flatMap((method) => [
      `#### ${INSTANCE_NAMES[name]}.${method.name}`,
      ...callBlocks(`${INSTANCE_NAMES[name]}.${method.name}`, method, site),
    ]),
  ];
}

const callName = ({ kind, name }: DeclarationReflection): string =>
  kind === ReflectionKind.Class
    ? `new ${name}`
    : (INSTANCE_NAMES[name] ?? name.replace(/^./, (first) => first.toLowerCase()));

/**
 * Notes that a type is unexported, and lists its type parameters if its doc comment mentions one.
 */
function typeNotes(type: DeclarationReflection): readonly string[] {
  const names = (type.typeParameters ?? []).map(({ name }) => name);
  const mentions = (name: string): boolean =>
    getComment(type)?.summary.some(({ text }) => text === `\`${name}\``) === true;
  return [
    ...(names.some(mentions) ? [`In full: \`${type.name}<${names.join(", ")}>\`.`] : []),
    ...(isExported(type) ? [] : ["This type is not exported."]),
  ];
}

/**
 * Renders the definition of a type alias, unless it is a computed type or its fields are already
 * listed.
 */
function aliasBlocks(alias: DeclarationReflection, site: LinkContext): readonly string[] {
  const { type } = alias;
  if (type === undefined || getSignatures(alias).length > 0) return [];
  const hasFields = getVisibleMembers(alias).length > 0;
  const variants = (type.type === "intersection" ? type.types : [type])
    .map(getVariants)
    .find((all) => all.filter((variant) => membersOfType(variant).length > 0).length > 1);
  if (variants !== undefined)
    return [
      hasFields ? "And one of:" : "One of:",
      variants.map((variant) => variantItem(variant, site)).join("\n"),
    ];
  const text = typeText(type);
  if (hasFields || text === COMPUTED_PLACEHOLDER) return [];
  return [
    `Type: ${linkedType(text, site)}`,
    ...fieldList(filterDocumented(getInlineMembers(type)), site),
  ];
}

/** Renders a union variant, described by the doc comment of its discriminant field. */
function variantItem(variant: SomeType, site: LinkContext): string {
  const fields = filterDocumented(getInlineMembers(variant));
  const label = fields.find(({ type, flags }) => type?.type === "literal" && !flags.isOptional);
  const details = fieldList(
    fields.filter((field) => field !== label),
    site,
  );
  return listItem(
    linkedType(typeText(variant), site),
    commentBlocks(label?.comment, site),
    details,
  );
}

const filterDocumented = (
  members: readonly DeclarationReflection[],
): readonly DeclarationReflection[] => members.filter((member) => getComment(member) !== undefined);

function callBlocks(
  name: string,
  owner: DeclarationReflection,
  site: LinkContext,
): readonly string[] {
  const signatures = getSignatures(owner).toSorted(
    (a, b) => (a.parameters?.length ?? 0) - (b.parameters?.length ?? 0),
  );
  const calls = callsText(name, signatures);
  const types = findLinkableTypes(calls.replaceAll(name, ""), site).filter(
    (type) => !type.startsWith("Pg"),
  );
  const texts = [owner, ...signatures].map(({ comment }) =>
    commentBlocks(comment, site).join("\n\n"),
  );
  return [
    ...(calls === "" ? [] : [`\`\`\`ts\n${calls}\n\`\`\``]),
    ...new Set(signatures.flatMap((signature) => parameterBlocks(signature, site))),
    ...new Set(texts.filter((text) => text !== "")),
    ...(types.length === 0 ? [] : [`See ${links(types, site)}.`]),
  ];
}

/** Lists the documented parameters, and options declared inline in the signature. */
function parameterBlocks(
  { parameters = [] }: SignatureReflection,
  site: LinkContext,
): readonly string[] {
  const fields = parameters.flatMap((parameter) => [
    ...(parameter.comment === undefined ? [] : [parameter]),
    ...filterDocumented(getInlineMembers(parameter.type)),
  ]);
  return fieldList(fields, site);
}

/**
 * Inherited fields are linked instead of repeated once their comments total this many characters.
 */
const MIN_LENGTH_TO_LINK = 300;

/** Lists a type's fields. In option types, required fields come first. */
function fieldBlocks(
  owner: DeclarationReflection,
  all: readonly DeclarationReflection[],
  site: LinkContext,
): readonly string[] {
  const section = getSection(owner);
  const fields = all
    .filter(({ name }) => section !== "Errors" || name !== "name")
    .filter((field) => owner.name !== "Queue" || getComment(field) !== undefined)
    .toSorted((a, b) => (section === "Options" ? +a.flags.isOptional - +b.flags.isOptional : 0));
  const fieldsDocumentedIn = (home: string | undefined): readonly DeclarationReflection[] =>
    fields.filter((field) => site.memberOwners.get(sourcePosition(field)) === home);
  const homes = [
    ...new Set(fields.flatMap((field) => site.memberOwners.get(sourcePosition(field)) ?? [])),
  ]
    .filter((home) => home !== owner.name)
    .filter((home) => commentsLength(fieldsDocumentedIn(home), site) >= MIN_LENGTH_TO_LINK);
  const own = fields.filter((field) => !homes.flatMap(fieldsDocumentedIn).includes(field));
  const inherited = homes.map((home) => {
    const names = fieldsDocumentedIn(home).map((field) => `\`${nameText(field)}\``);
    return `- ${names.join(", ")}: as in ${link(home, site)}.`;
  });
  const list = [...fieldList(own, site), ...inherited].join("\n");
  return list === "" ? [] : [list];
}

const commentsLength = (fields: readonly DeclarationReflection[], site: LinkContext): number =>
  fields.flatMap((field) => commentBlocks(getComment(field), site)).join("").length;

function fieldList(
  fields: readonly (DeclarationReflection | ParameterReflection)[],
  site: LinkContext,
): readonly string[] {
  const items = fields.map((field) => {
    const comment = field.isDeclaration() ? getComment(field) : field.comment;
    const inner = field.isDeclaration() ? filterDocumented(getInlineMembers(field.type)) : [];
    const text = valueText(field);
    const type = text === COMPUTED_PLACEHOLDER ? "" : `: ${linkedType(text, site)}`;
    const head = `**\`${nameText(field)}\`**${type}`;
    return listItem(head, commentBlocks(comment, site), fieldList(inner, site));
  });
  return items.length === 0 ? [] : [[...new Set(items)].join("\n")];
}

/** Renders a list item with the name and default on its first line, so that grep shows both. */
function listItem(head: string, blocks: readonly string[], inner: readonly string[]): string {
  const isDefault = (block: string): boolean => block.startsWith("**Default:**");
  const [first = "", ...further] = blocks.filter((block) => !isDefault(block));
  const defaults = blocks.filter(isDefault).map((block) => block.replace(/\.?$/, "."));
  // A sentence that ends in a colon must stay next to its list.
  const text =
    first.endsWith(":") || first.includes("\n") ? [...defaults, first] : [first, ...defaults];
  const line = [head, text.join(" ").trim()].filter((part) => part !== "").join(". ");
  const body = [[line, ...further].join("\n\n"), ...inner].join("\n");
  return `- ${body.replaceAll(/\n(?=.)/g, "\n  ")}${further.length > 0 ? "\n" : ""}`;
}
