/**
 * Writes types for readers. Type parameters, and the checks by which the compiler refuses wrong
 * calls, are left out: the editor shows them.
 */
import {
  type DeclarationReflection,
  type IndexedAccessType,
  type ParameterReflection,
  type ReferenceType,
  type SignatureReflection,
  type SomeType,
  TypeParameterReflection,
  type TypeVisitor,
} from "typedoc";
import { isExported } from "./read-api.js";
import { isDeprecated, membersOf, membersOfType, targetOf, WRAPPERS } from "./shapes.js";

/** Stands for a type that only the compiler can work out. */
export const COMPUTED = "…";

/** Unexported types by what a user passes for them. */
const PASSED_AS: Readonly<Record<string, string>> = {
  AnyPromise: "Promise",
  AnySchema: "Schema",
  HandledQueue: "Queue",
  SchedulerQueue: "Queue",
  StepsQueue: "Queue",
  WorkerQueue: "Queue",
};

/** The unexported object types that the texts have named so far. Each needs a heading. */
export const namedUnexported: Map<string, DeclarationReflection> = new Map();

/** A type in one line. */
export const typeText = (type: SomeType | undefined): string => type?.visit(TEXTS) ?? COMPUTED;

const distinct = (types: readonly SomeType[]): readonly string[] => [
  ...new Set(types.map(typeText)),
];

const grouped = (text: string): string =>
  / [|&] |=>/.test(text.replaceAll(/\{.*\}|<.*>/g, "")) ? `(${text})` : text;

const TEXTS: Partial<TypeVisitor<string>> = {
  array: ({ elementType }) => `${grouped(typeText(elementType))}[]`,
  indexedAccess: indexedText,
  intersection({ types }) {
    const parts = distinct(types.filter((type) => !isComputed(type)));
    const known = parts.filter((text) => text !== COMPUTED && text !== "unknown");
    if (known.length > 1) return known.map(grouped).join(" & ");
    return known[0] ?? typeText(types[0]);
  },
  intrinsic: String,
  literal: String,
  mapped: ({ templateType }) => `Record<string, ${typeText(templateType)}>`,
  namedTupleMember: ({ element }) => typeText(element),
  predicate: () => "boolean",
  query: ({ queryType }) => typeText(targetOf(queryType)?.type),
  reference: referenceText,
  reflection({ declaration }) {
    const [signature] = declaration.signatures ?? [];
    if (signature !== undefined)
      return `(${parametersText(signature).join(", ")}) => ${typeText(signature.type)}`;
    const [index] = declaration.indexSignatures ?? [];
    if (index !== undefined) return `Record<string, ${typeText(index.type)}>`;
    const members = membersOf(declaration).filter((member) => !isDeprecated(member));
    return members.length === 0 ? "object" : `{ ${members.map(fieldText).join("; ")} }`;
  },
  rest: ({ elementType }) => `...${typeText(elementType)}`,
  templateLiteral: () => "string",
  tuple: ({ elements }) => `[${elements.map(typeText).join(", ")}]`,
  typeOperator: ({ operator, target }) => (operator === "keyof" ? "string" : typeText(target)),
  union: ({ types }) =>
    distinct(types)
      .filter((text) => text !== COMPUTED)
      .map((text) => (text.startsWith("(") && text.includes("=>") ? `(${text})` : text))
      .join(" | ") || COMPUTED,
};

/** Whether a type is a condition, as the checks of the compiler are. */
const isComputed = (type: SomeType): boolean =>
  ["conditional", "mapped"].includes(targetOf(type)?.type?.type ?? type.type) &&
  (type.type !== "reference" ||
    !isExported(targetOf(type) as DeclarationReflection) ||
    type.name === "RequireTx");

function referenceText(type: ReferenceType): string {
  const { name, reflection, typeArguments = [] } = type;
  if (type.refersToTypeParameter)
    return reflection instanceof TypeParameterReflection && reflection.type !== undefined
      ? typeText(reflection.type)
      : name;
  const target = targetOf(type);
  if (target !== undefined)
    return isExported(target) ? target.name : unexportedText(target, typeArguments[0]);
  return foreignText(type);
}

function foreignText({ name, typeArguments = [], package: from }: ReferenceType): string {
  if (WRAPPERS.has(name)) return typeText(typeArguments[0]);
  if (from !== "typescript" || typeArguments.length === 0) return name;
  return `${name}<${typeArguments.map(typeText).join(", ")}>`;
}

function unexportedText(target: DeclarationReflection, argument: SomeType | undefined): string {
  const passed = PASSED_AS[target.name];
  if (passed !== undefined) return passed;
  if (target.children !== undefined) {
    namedUnexported.set(target.name, target);
    return target.name;
  }
  const [signature] = target.signatures ?? [];
  if (signature !== undefined)
    return `(${parametersText(signature).join(", ")}) => ${typeText(signature.type)}`;
  return typeText(
    ["conditional", "mapped"].includes(target.type?.type ?? "") ? argument : target.type,
  );
}

function indexedText({ objectType, indexType }: IndexedAccessType): string {
  if (objectType.type === "mapped") return typeText(objectType.templateType);
  if (indexType.type === "literal")
    return typeText(membersOfType(objectType).find(({ name }) => name === indexType.value)?.type);
  const list = /^\[(.*)\]$/.exec(typeText(objectType))?.[1];
  return list?.replaceAll(", ", " | ") ?? COMPUTED;
}

type Field = DeclarationReflection | ParameterReflection;

/** The type of a member or a parameter. That it may be left out is said by its `?`. */
export function valueText(field: Field): string {
  const [signature] = ("signatures" in field && field.signatures) || [];
  if (signature !== undefined)
    return `(${parametersText(signature).join(", ")}) => ${typeText(signature.type)}`;
  const text = typeText(field.type);
  if (!field.flags.isOptional) return text;
  const defined = text.replace(/ \| undefined$|^undefined \| /, "");
  return /^\(\(.*\)$/.test(defined) && !defined.includes(") | ") ? defined.slice(1, -1) : defined;
}

/** The name of a member or a parameter, with `?` if it may be left out. */
export function nameText({ name, flags, defaultValue }: Field): string {
  const optional = flags.isOptional || defaultValue !== undefined;
  return `${flags.isRest ? "..." : ""}${name.replace("__namedParameters", "options")}${optional ? "?" : ""}`;
}

const fieldText = (field: Field): string => `${nameText(field)}: ${valueText(field)}`;

const parametersText = ({ parameters = [] }: SignatureReflection): readonly string[] =>
  parameters.map(fieldText);

/** A call with its parameters and its result, in several lines if it is long. */
export function callText(name: string, signature: SignatureReflection): string {
  const parameters = parametersText(signature);
  const result = name.startsWith("new ") ? "" : `: ${typeText(signature.type)}`;
  const line = `${name}(${parameters.join(", ")})${result}`;
  if (line.length <= 100 || parameters.length === 0) return line;
  return `${name}(\n${parameters.map((text) => `  ${text},\n`).join("")})${result}`;
}
