/** Lays out the pages of the reference. */
import { type DeclarationReflection, ReferenceReflection } from "typedoc";
import { declarationBlocks } from "./declaration-text.js";
import {
  byName,
  getMethods,
  getSection,
  getVisibleMembers,
  INSTANCE_NAMES,
  SECTIONS,
} from "./kinds.js";
import { addHeadings, type LinkContext, links } from "./links.js";
import { type Api, ENTRY_POINTS, isExported } from "./read-api.js";
import { sourcePosition } from "./shapes.js";
import { COMPUTED_PLACEHOLDER, referencedUnexportedTypes } from "./type-text.js";

/** Relative to the project root. */
export const REFERENCE_FOLDER = "docs/api";

const importPath = (entry: string): string =>
  entry === "index" ? "drizzle-queue" : `drizzle-queue/${entry}`;

const isDeclaredHere = (declaration: DeclarationReflection): boolean =>
  !(declaration instanceof ReferenceReflection);

/** The text of each page, by its path in the project. */
export function referencePages(api: Api): ReadonlyMap<string, string> {
  const described = new Map([...api].map(([entry, all]) => [entry, all.filter(isDeclaredHere)]));
  const memberOwners = assignMemberOwners(described);
  const headings = new Map<string, string>();
  // A first pass finds the unexported types that each page names, and the headings.
  referencedUnexportedTypes.clear();
  for (const [entry, declarations] of described) {
    const site = { entry, headings, memberOwners };
    const previousCount = referencedUnexportedTypes.size;
    for (const declaration of declarations) declarationBlocks(declaration, site);
    for (const declaration of referencedUnexportedTypes.values())
      declarationBlocks(declaration, site);
    declarations.push(...[...referencedUnexportedTypes.values()].slice(previousCount));
    addHeadings(sectionBlocks(declarations, site), site);
  }
  const pages = [...described].map(([entry, declarations]): [string, readonly string[]] => {
    const site = { entry, headings, memberOwners };
    const blocks = [
      `# ${importPath(entry)}`,
      `${ENTRY_POINTS[entry]} This page is part of the [API reference](README.md).`,
      ...overview(declarations, site),
      ...sectionBlocks(declarations, site),
      ...footerBlocks(api.get(entry) ?? [], site),
    ];
    return [entry, blocks];
  });
  pages.push(["README", frontPage(described, { entry: "README", headings, memberOwners })]);
  return new Map(
    pages.map(([name, blocks]) => [`${REFERENCE_FOLDER}/${name}.md`, pageText(blocks)]),
  );
}

const pageText = (blocks: readonly string[]): string =>
  `${blocks
    .join("\n\n")
    .replaceAll(/\n{3,}/g, "\n\n")
    .trimEnd()}\n`;

/**
 * Chooses the one type under which each shared member is documented. On the first page that has the
 * member, this is the largest object or options type, or else the smallest type.
 */
function assignMemberOwners(api: Api): ReadonlyMap<string, string> {
  const homes = new Map<string, string>();
  const weight = (type: DeclarationReflection): number =>
    getVisibleMembers(type).length * (getSection(type) === "Types" ? -1 : 1);
  for (const declarations of api.values())
    for (const type of declarations.toSorted((a, b) => weight(b) - weight(a)))
      for (const position of getVisibleMembers(type).map(sourcePosition))
        if (!homes.has(position)) homes.set(position, type.name);
  return homes;
}

function overview(
  declarations: readonly DeclarationReflection[],
  site: LinkContext,
): readonly string[] {
  const lines = SECTIONS.slice(0, 4).flatMap((section) => {
    const names = declarations
      .filter((item) => getSection(item) === section && isExported(item))
      .toSorted(byName)
      .flatMap((item) =>
        section === "Methods"
          ? getMethods(item).map(({ name }) => `${INSTANCE_NAMES[item.name]}.${name}`)
          : item.name,
      );
    return names.length === 0 ? [] : `- **${section}:** ${links(names, site)}`;
  });
  return [lines.join("\n")];
}

function frontPage(api: Api, site: LinkContext): readonly string[] {
  return [
    "# API reference",
    "Every export, option, default and method, grouped by import path. To learn how they work together, read the [manual](../README.md).",
    `A \`?\` marks an optional field or parameter. Types are shown without their type parameters, and \`${COMPUTED_PLACEHOLDER}\` stands for a type that depends on your definitions. Your editor shows the exact types.`,
    "<!-- `npm run docs:api` writes this folder from the doc comments. Change those, not these pages. -->",
    ...[...api].flatMap(([entry, declarations]) => [
      `## [${importPath(entry)}](${entry}.md)`,
      `${ENTRY_POINTS[entry]}`,
      ...overview(declarations, site),
    ]),
  ];
}

const sectionBlocks = (
  all: readonly DeclarationReflection[],
  site: LinkContext,
): readonly string[] =>
  SECTIONS.flatMap((section) => {
    const declarations = all.filter((item) => getSection(item) === section).toSorted(byName);
    if (declarations.length === 0) return [];
    return [`## ${section}`, ...declarations.flatMap((item) => declarationBlocks(item, site))];
  });

/** Lists an entry point's re-exports. */
function footerBlocks(all: readonly DeclarationReflection[], site: LinkContext): readonly string[] {
  const shared = all.filter((item) => !isDeclaredHere(item)).map(({ name }) => name);
  return shared.length === 0 ? [] : ["## Also exported here", links(shared.sort(), site)];
}
