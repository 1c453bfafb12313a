/** Lays out the pages of the reference. */
import {
  type Comment,
  type DeclarationReflection,
  type ParameterReflection,
  ReferenceReflection,
  ReflectionKind,
  type SignatureReflection,
  type SomeType,
} from "typedoc";
import { commentBlocks } from "./comment-text.js";
import { type Api, ENTRIES, isExported } from "./read-api.js";
import {
  inlineMembersOf,
  isDeprecated,
  isMethod,
  membersOf,
  membersOfType,
  signaturesOf,
  variantsOf,
} from "./shapes.js";
import { COMPUTED, callText, namedUnexported, nameText, typeText, valueText } from "./type-text.js";

/** Where the reference stands, relative to the project. */
export const REFERENCE_FOLDER = "docs/api";

/** The types whose methods get headings, by what the manual calls their objects. */
const OBJECTS: Readonly<Record<string, string>> = {
  Queue: "queue",
  Worker: "worker",
  Step: "step",
  Output: "output",
  Admin: "admin",
  Scheduler: "scheduler",
  Drain: "drain",
  Dashboard: "dashboard",
  TestSteps: "steps",
};

/** The names of the types that hold options. */
export const OPTION_TYPE: RegExp =
  /(Options|Spec|Settings|Filter|Selection|Limit|^Hooks|^Retention|^Duration|^TablePlace)$/;

const SECTIONS = ["Functions", "Methods", "Options", "Errors", "Constants", "Types"] as const;

function sectionOf({ kind, name }: DeclarationReflection): (typeof SECTIONS)[number] {
  if (kind === ReflectionKind.Function) return "Functions";
  if (kind === ReflectionKind.Class) return "Errors";
  if (kind === ReflectionKind.Variable) return "Constants";
  if (name in OBJECTS) return "Methods";
  return OPTION_TYPE.test(name) ? "Options" : "Types";
}

/** What the writing of one page must know of all pages. */
interface Place {
  readonly entry: string;
  /** The page and the anchor of each heading, by its text. */
  readonly headings: Map<string, string>;
  /** The type under which a member is described, by the place of its declaration. */
  readonly homes: ReadonlyMap<string, string>;
}

const importPath = (entry: string): string =>
  entry === "index" ? "drizzle-queue" : `drizzle-queue/${entry}`;

const isOwn = (declaration: DeclarationReflection): boolean =>
  !(declaration instanceof ReferenceReflection);

const byName = (a: DeclarationReflection, b: DeclarationReflection): number =>
  a.name.localeCompare(b.name, "en");

/** The text of each page, by its path in the project. */
export function referencePages(api: Api): ReadonlyMap<string, string> {
  const described = new Map(
    [...api].map(([entry, all]) => [entry, all.filter((one) => isOwn(one) && !isDeprecated(one))]),
  );
  const homes = homesOf(described);
  const headings = new Map<string, string>();
  // A first pass finds the unexported types that each page names, and the headings.
  namedUnexported.clear();
  for (const [entry, declarations] of described) {
    const place = { entry, headings, homes };
    const known = namedUnexported.size;
    for (const declaration of declarations) declarationBlocks(declaration, place);
    for (const declaration of namedUnexported.values()) declarationBlocks(declaration, place);
    declarations.push(...[...namedUnexported.values()].slice(known));
    addHeadings(sectionBlocks(declarations, place), place);
  }
  const pages = [...described].map(([entry, declarations]): [string, readonly string[]] => {
    const place = { entry, headings, homes };
    const blocks = [
      `# ${importPath(entry)}`,
      `${ENTRIES[entry]} This page is part of the [API reference](README.md).`,
      ...overview(declarations, place),
      ...sectionBlocks(declarations, place),
      ...endBlocks(api.get(entry) ?? [], place),
    ];
    return [entry, blocks];
  });
  pages.push(["README", frontPage(described, { entry: "README", headings, homes })]);
  return new Map(
    pages.map(([name, blocks]) => [`${REFERENCE_FOLDER}/${name}.md`, `${blocks.join("\n\n")}\n`]),
  );
}

/** An anchor that a page has twice gets a number, as on GitHub. */
function addHeadings(blocks: readonly string[], { entry, headings }: Place): void {
  const counts = new Map<string, number>();
  for (const [, text = ""] of blocks.join("\n").matchAll(/^#{2,4} (.+)$/gm)) {
    const anchor = text.toLowerCase().replaceAll(/\W/g, "");
    const count = counts.get(anchor) ?? 0;
    counts.set(anchor, count + 1);
    headings.set(text, `${entry}.md#${anchor}${count === 0 ? "" : `-${count}`}`);
  }
}

const placeOf = ({ sources, name }: DeclarationReflection): string =>
  `${sources?.[0]?.fullFileName}:${sources?.[0]?.line}:${name}`;

/** A member that several types share is described once: on the first page, under the largest type. */
function homesOf(api: Api): ReadonlyMap<string, string> {
  const homes = new Map<string, string>();
  for (const declarations of api.values()) {
    const weight = (one: DeclarationReflection): number =>
      membersOf(one).length + (sectionOf(one) === "Types" ? 0 : 100);
    for (const type of declarations.toSorted((a, b) => weight(b) - weight(a)))
      for (const member of membersOf(type))
        if (!homes.has(placeOf(member))) homes.set(placeOf(member), type.name);
  }
  return homes;
}

function link(name: string, place: Place, text = name): string {
  const [type = "", member] = name.split(".");
  const method = Object.values(OBJECTS).map((object) => place.headings.get(`${object}.${member}`));
  const target = place.headings.get(name) ?? method.find(Boolean) ?? place.headings.get(type);
  if (target === undefined) return `\`${text}\``;
  return `[\`${text}\`](${target.replace(`${place.entry}.md`, "")})`;
}

const links = (names: readonly string[], place: Place): string =>
  names.map((name) => link(name, place)).join(", ");

const typesIn = (text: string, { headings }: Place): readonly string[] =>
  [...new Set(text.match(/\b[A-Z]\w+/g))].filter((name) => headings.has(name));

/** A type as code, with links to the types in it. */
function linkedType(text: string, place: Place): string {
  const [first, ...others] = typesIn(text, place);
  if (first === undefined) return `\`${text}\``;
  if (others.length === 0) return link(first, place, text);
  return `\`${text}\` (${links([first, ...others], place)})`;
}

const described = (comment: Comment | undefined, place: Place): readonly string[] =>
  commentBlocks(comment, (name) => link(name, place));

/** The comment of a declaration. That of a function may belong to its signature. */
export const commentOf = (declaration: DeclarationReflection): Comment | undefined =>
  declaration.comment ?? signaturesOf(declaration).find(({ comment }) => comment)?.comment;

const methodsOf = (type: DeclarationReflection): readonly DeclarationReflection[] =>
  type.name in OBJECTS
    ? membersOf(type)
        .filter((member) => isMethod(member) && !isDeprecated(member))
        .toSorted(byName)
    : [];

function overview(declarations: readonly DeclarationReflection[], place: Place): readonly string[] {
  const lines = SECTIONS.slice(0, 4).flatMap((section) => {
    const names = declarations
      .filter((one) => sectionOf(one) === section && isExported(one))
      .toSorted(byName)
      .flatMap((one) =>
        section === "Methods"
          ? methodsOf(one).map(({ name }) => `${OBJECTS[one.name]}.${name}`)
          : one.name,
      );
    return names.length === 0 ? [] : `- **${section}:** ${links(names, place)}`;
  });
  return [lines.join("\n")];
}

function frontPage(api: Api, place: Place): readonly string[] {
  return [
    "# API reference",
    "Every export, option, default and method, by the path from which you import it. To learn how they work together, read the [manual](../../README.md#the-manual).",
    `A \`?\` marks what you may leave out. Types are shown without their type parameters, and \`${COMPUTED}\` stands for a type that depends on your definitions. Your editor shows the exact types.`,
    "<!-- `npm run reference` writes this folder from the doc comments. Change those, not these pages. -->",
    ...[...api].flatMap(([entry, declarations]) => [
      `## [${importPath(entry)}](${entry}.md)`,
      `${ENTRIES[entry]}`,
      ...overview(declarations, place),
    ]),
  ];
}

const sectionBlocks = (all: readonly DeclarationReflection[], place: Place): readonly string[] =>
  SECTIONS.flatMap((section) => {
    const declarations = all.filter((one) => sectionOf(one) === section).toSorted(byName);
    if (declarations.length === 0) return [];
    return [`## ${section}`, ...declarations.flatMap((one) => declarationBlocks(one, place))];
  });

/** What an entry point shares with others, and its deprecated exports. */
function endBlocks(all: readonly DeclarationReflection[], place: Place): readonly string[] {
  const shared = all.filter((one) => !isOwn(one)).map(({ name }) => name);
  const old = all.flatMap((one) => {
    if (!isOwn(one)) return [];
    if (isDeprecated(one)) return `\`${one.name}\``;
    const members = membersOf(one).filter(isDeprecated);
    return members.map(({ name }) => `\`${one.name}.${name}\``);
  });
  const advice = "These names still work. [Upgrading](../upgrading.md) says what replaces them.";
  return [
    ...(shared.length === 0 ? [] : ["## Also exported here", links(shared.sort(), place)]),
    ...(old.length === 0 ? [] : ["## Deprecated", advice, old.sort().join(", ")]),
  ];
}

function declarationBlocks(declaration: DeclarationReflection, place: Place): readonly string[] {
  const { name, kind } = declaration;
  if (kind === ReflectionKind.Function)
    return [`### ${name}`, ...callBlocks(name, declaration, place)];
  const object = OBJECTS[name];
  const called =
    kind === ReflectionKind.Class
      ? `new ${name}`
      : (object ?? name.replace(/^./, (first) => first.toLowerCase()));
  const methods = methodsOf(declaration);
  const fields = membersOf(declaration).filter((member) => !methods.includes(member));
  return [
    `### ${name}`,
    ...(signaturesOf(declaration).length > 0
      ? callBlocks(called, declaration, place)
      : [...described(declaration.comment, place), ...aliasBlocks(declaration, place)]),
    ...(isExported(declaration) ? [] : ["This type is not exported."]),
    ...(kind === ReflectionKind.Variable ? [] : fieldBlocks(name, fields, place)),
    ...methods.flatMap((method) => [
      `#### ${object}.${method.name}`,
      ...callBlocks(`${object}.${method.name}`, method, place),
    ]),
  ];
}

/** What an alias stands for, unless it is a plain object or only the compiler can tell. */
function aliasBlocks(declaration: DeclarationReflection, place: Place): readonly string[] {
  const { type, kind } = declaration;
  if (type === undefined || kind !== ReflectionKind.TypeAlias || place.entry === "schema")
    return type?.type === "union" ? [`Type: ${linkedType(typeText(type), place)}`] : [];
  if (membersOf(declaration).length > 0) return [];
  const variants = variantsOf(type);
  if (variants.filter((variant) => membersOfType(variant).length > 0).length > 1)
    return ["One of:", variants.map((variant) => variantItem(variant, place)).join("\n")];
  const text = typeText(type);
  if (text === COMPUTED) return [];
  return [`Type: ${linkedType(text, place)}`, ...listOf(commented(inlineMembersOf(type)), place)];
}

function variantItem(variant: SomeType, place: Place): string {
  const comment = variant.type === "reflection" ? variant.declaration.comment : undefined;
  const details = listOf(commented(inlineMembersOf(variant)), place);
  return item(linkedType(typeText(variant), place), described(comment, place), details);
}

const commented = (members: readonly DeclarationReflection[]): readonly DeclarationReflection[] =>
  members.filter((member) => commentOf(member) !== undefined);

function callBlocks(name: string, owner: DeclarationReflection, place: Place): readonly string[] {
  const signatures = signaturesOf(owner).filter((signature) => !isDeprecated(signature));
  const calls = [...new Set(signatures.map((signature) => callText(name, signature)))].join("\n");
  const types = typesIn(calls.replaceAll(name, ""), place).filter(
    (type) => !/^Pg|^JobMap$/.test(type),
  );
  const texts = [owner, ...signatures].map(({ comment }) => described(comment, place).join("\n\n"));
  return [
    ...(calls === "" ? [] : [`\`\`\`ts\n${calls}\n\`\`\``]),
    ...new Set(texts.filter((text) => text !== "")),
    ...new Set(signatures.flatMap((signature) => parameterBlocks(signature, place))),
    ...(types.length === 0 ? [] : [`See ${links(types, place)}.`]),
  ];
}

/** The parameters that have a comment, and the options that are spelled out in the signature. */
function parameterBlocks(
  { parameters = [] }: SignatureReflection,
  place: Place,
): readonly string[] {
  const fields = parameters.flatMap((parameter) => [
    ...(parameter.comment === undefined ? [] : [parameter]),
    ...commented(inlineMembersOf(parameter.type)),
  ]);
  return listOf(fields, place);
}

function fieldBlocks(
  owner: string,
  fields: readonly DeclarationReflection[],
  place: Place,
): readonly string[] {
  const current = fields.filter((field) => !isDeprecated(field));
  const homeOf = (field: DeclarationReflection): string =>
    commentOf(field) === undefined ? owner : (place.homes.get(placeOf(field)) ?? owner);
  const elsewhere = [...new Set(current.map(homeOf))].filter((home) => home !== owner);
  const at = (home: string): readonly DeclarationReflection[] =>
    current.filter((field) => homeOf(field) === home);
  const lines = elsewhere.map(
    (home) =>
      `- ${at(home)
        .map((field) => `\`${nameText(field)}\``)
        .join(", ")}: as in ${link(home, place)}.`,
  );
  const list = [...listOf(at(owner), place), ...lines].join("\n");
  return list === "" ? [] : [list];
}

function listOf(
  fields: readonly (DeclarationReflection | ParameterReflection)[],
  place: Place,
): readonly string[] {
  const items = fields.map((field) => {
    const comment = field.isDeclaration() ? commentOf(field) : field.comment;
    const inner = field.isDeclaration() ? commented(inlineMembersOf(field.type)) : [];
    const text = valueText(field);
    const type = text === COMPUTED ? "" : `: ${linkedType(text, place)}`;
    const current = inner.filter((member) => !isDeprecated(member));
    return item(
      `**\`${nameText(field)}\`**${type}`,
      described(comment, place),
      listOf(current, place),
    );
  });
  return items.length === 0 ? [] : [[...new Set(items)].join("\n")];
}

/** An item of a list. Its text is one line, and examples and inner lists stand below that. */
function item(head: string, blocks: readonly string[], inner: readonly string[]): string {
  const text = blocks.filter((block) => !block.includes("\n")).join(" ");
  const below = [...blocks.filter((block) => block.includes("\n")), ...inner];
  const first = text === "" ? `- ${head}` : `- ${head}. ${text}`;
  return [first, ...below.map((block) => block.replaceAll(/^(?=.)/gm, "  "))].join("\n");
}
