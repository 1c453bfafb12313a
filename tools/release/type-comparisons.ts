/** Writes a release's `fits.ts`, which compares the types that it added with those in `src/`. */
import { join } from "node:path";
import ts from "typescript";
import manifest from "../../package.json" with { type: "json" };

interface ExportedType {
  readonly name: string;
  /** Such as "/admin", or "" for the root. */
  readonly entryPoint: string;
  readonly needsArguments: boolean;
}

/** The text of a `fits.ts`, and the types that it leaves out because they need type arguments. */
export interface TypeComparisons {
  readonly source: string;
  readonly omitted: readonly string[];
}

const ENTRY_POINTS = Object.keys(manifest.exports)
  .filter((path) => path !== "./package.json")
  .map((path) => path.slice(1));

/** Takes the folders in which a release and the one before it are installed. */
export function compareAddedTypes(folder: string, previousFolder: string): TypeComparisons {
  const idOf = ({ entryPoint, name }: ExportedType): string => `${entryPoint} ${name}`;
  const earlier = new Set(listTypes(previousFolder).map(idOf));
  const added = listTypes(folder).filter((type) => !earlier.has(idOf(type)));
  return {
    source: render(added.filter(({ needsArguments }) => !needsArguments)),
    omitted: added.filter(({ needsArguments }) => needsArguments).map(({ name }) => name),
  };
}

function listTypes(folder: string): readonly ExportedType[] {
  const fileOf = (entryPoint: string): string => join(folder, "dist", entryPoint, "index.d.ts");
  const program = ts.createProgram(ENTRY_POINTS.map(fileOf), { module: ts.ModuleKind.NodeNext });
  const checker = program.getTypeChecker();
  return ENTRY_POINTS.flatMap((entryPoint) => {
    // An earlier release may lack this entry point.
    const file = program.getSourceFile(fileOf(entryPoint));
    const module = file && checker.getSymbolAtLocation(file);
    return (module ? checker.getExportsOfModule(module) : []).flatMap((exported) => {
      const isAlias = (exported.flags & ts.SymbolFlags.Alias) !== 0;
      const symbol = isAlias ? checker.getAliasedSymbol(exported) : exported;
      const declaration = symbol.declarations?.find(declaresType);
      if (declaration === undefined) return [];
      const needsArguments = (declaration.typeParameters ?? []).some((each) => !each.default);
      return [{ name: exported.name, entryPoint, needsArguments }];
    });
  });
}

const declaresType = (
  node: ts.Node,
): node is ts.InterfaceDeclaration | ts.TypeAliasDeclaration | ts.ClassDeclaration =>
  ts.isInterfaceDeclaration(node) || ts.isTypeAliasDeclaration(node) || ts.isClassDeclaration(node);

const NO_TYPES = `// This release added no type. The files of earlier releases cover them all.
export type AddedTypes = [];
`;

function render(types: readonly ExportedType[]): string {
  if (types.length === 0) return NO_TYPES;
  const suffixOf = (entryPoint: string): string =>
    entryPoint.charAt(1).toUpperCase() + entryPoint.slice(2);
  const imports = [...new Set(types.map(({ entryPoint }) => entryPoint))].flatMap((entryPoint) => [
    `import type * as then${suffixOf(entryPoint)} from "drizzle-queue${entryPoint}";`,
    `import type * as now${suffixOf(entryPoint)} from "../../../../src${entryPoint}/index.js";`,
  ]);
  const comparisons = types.map(({ entryPoint, name }) => {
    const member = `${suffixOf(entryPoint)}.${name}`;
    return `Assert<Same<then${member}, now${member}>>,`;
  });
  return `// The types that this release added. The files of earlier releases cover the rest.
${imports.join("\n")}
import type { Assert, Same } from "../0.3.0/fits.js";

export type AddedTypes = [
${comparisons.join("\n")}
];
`;
}
