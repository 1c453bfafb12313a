/**
 * Renders simplified types. Type parameters and compile-time checks are omitted, since editors show
 * them.
 */
import {
  type DeclarationReflection,
  type IndexedAccessType,
  type ParameterReflection,
  type ReferenceType,
  ReflectionKind,
  type SignatureReflection,
  type SomeType,
  TypeParameterReflection,
  type TypeVisitor,
} from "typedoc";
import { isExported } from "./read-api.js";
import {
  getMembers,
  isQueue,
  membersOfType,
  resolveReference,
  TRANSPARENT_TYPES,
} from "./shapes.js";

/** The placeholder for a computed type, such as a conditional type. */
export const COMPUTED_PLACEHOLDER = "…";

/** Display names for types that are long or meaningless to users. */
const DISPLAY_NAMES: Readonly<Record<string, string>> = {
  $ZodType: "Schema",
  AnyPromise: "Promise",
  AnySchema: "Schema",
  CheckedSchema: "Schema",
  ChunkStream: "ReadableStream",
  CommitCallbackReturn: "ResultInput | Promise<ResultInput>",
  QueueTypeSource: "Queue",
  TimedWaitValue: "MessageOutput",
  GenericItem: "EnqueueItem",
  Http2Response: "NodeResponse",
  JsonForm: "StepValue",
  KeepLiterals: "ResultInput",
  ModelReply: "StreamTextResult",
  NamedPayload: "{ name: string; payload: PayloadInput; options?: EnqueueOptions }",
  ResultArgs: "[ResultInput]",
  ScheduleOptionsFor: "UserScheduleOptions | IntervalUserScheduleOptions",
  StepsQueue: "Queue",
  Without: "PayloadInput",
  WithFollowUps: "JobMap",
  WithSubscribers: "JobMap",
};

/** The unexported object types referenced so far. Each needs a heading. */
export const referencedUnexportedTypes: Map<string, DeclarationReflection> = new Map();

/** Renders a type on one line. */
export const typeText = (type: SomeType | undefined): string =>
  type?.visit(TYPE_RENDERERS) ?? COMPUTED_PLACEHOLDER;

const distinct = (types: readonly SomeType[]): readonly string[] => [
  ...new Set(types.map(typeText)),
];

const parenthesize = (text: string): string =>
  / [|&] |=>/.test(text.replaceAll(/\{.*\}|<.*>/g, "")) ? `(${text})` : text;

/** Restores the alias `JobState`, which the compiler expands to its members. */
const restoreAliases = (union: string): string =>
  union.replace('"queued" | "running" | "done" | "failed" | "cancelled"', "JobState");

const TYPE_RENDERERS: Partial<TypeVisitor<string>> = {
  array: ({ elementType }) => `${parenthesize(typeText(elementType))}[]`,
  // A conditional type that only lets a mock return nothing.
  conditional: ({ trueType, falseType }) =>
    String(falseType) === "void" ? typeText(trueType) : COMPUTED_PLACEHOLDER,
  indexedAccess: indexedText,
  intersection({ types }) {
    const parts = distinct(types.filter((type) => !isComputed(type)));
    const known = parts.filter(
      (text) => ![COMPUTED_PLACEHOLDER, "unknown", "object"].includes(text),
    );
    if (known.length > 1) return known.map(parenthesize).join(" & ");
    return known[0] ?? typeText(types[0]);
  },
  intrinsic: String,
  literal: String,
  mapped: ({ templateType }) => `Record<string, ${typeText(templateType)}>`,
  namedTupleMember: ({ name, isOptional, element }) =>
    `${name}${isOptional ? "?" : ""}: ${typeText(element)}`,
  predicate: () => "boolean",
  query: ({ queryType }) => typeText(resolveReference(queryType)?.type),
  reference: referenceText,
  reflection(type) {
    if (isQueue(type)) return "Queue";
    const { declaration } = type;
    const [signature] = declaration.signatures ?? [];
    if (signature?.kind === ReflectionKind.ConstructorSignature) return "class";
    if (signature !== undefined) return functionText(signature);
    const [index] = declaration.indexSignatures ?? [];
    if (index !== undefined) return `Record<string, ${typeText(index.type)}>`;
    const members = getMembers(declaration);
    return members.length === 0 ? "object" : `{ ${members.map(fieldText).join("; ")} }`;
  },
  rest: ({ elementType }) => `...${typeText(elementType)}`,
  templateLiteral: () => "string",
  tuple: ({ elements }) => `[${elements.map(typeText).join(", ")}]`,
  typeOperator: ({ operator, target }) =>
    operator === "keyof" ? keysText(target) : typeText(target),
  union({ types }) {
    const current = types.filter((type) => !isCompilerHint(type));
    const texts = distinct(current.length > 0 ? current : types).map((text) =>
      /^\(.*=>/.test(text) ? `(${text})` : text,
    );
    return restoreAliases(texts.join(" | "));
  },
};

/** A union's variant that no value has, and that only improves the compiler's message. */
const isCompilerHint = (type: SomeType): boolean =>
  type.type === "reference" && type.name === "NameNeedsAsConst";

/** Whether a type is a compile-time check, or an unexported conditional or mapped type. */
function isComputed(type: SomeType): boolean {
  const target = resolveReference(type);
  if (target !== undefined && isExported(target)) return target.name === "RequireTx";
  return ["conditional", "mapped"].includes((target?.type ?? type).type);
}

function referenceText(type: ReferenceType): string {
  if (type.refersToTypeParameter) return parameterText(type);
  const displayName = DISPLAY_NAMES[type.name];
  if (displayName !== undefined) return displayName;
  const target = resolveReference(type);
  if (target === undefined) return externalTypeText(type);
  if (isExported(target)) return target.name;
  return isQueue(type) ? "Queue" : unexportedText(target, type);
}

/**
 * Renders a type parameter as its constraint, or else as its name unless that is a single letter.
 */
function parameterText({ name, reflection }: ReferenceType): string {
  if (reflection instanceof TypeParameterReflection && reflection.type !== undefined)
    return typeText(reflection.type);
  return name.length > 1 ? name : COMPUTED_PLACEHOLDER;
}

function externalTypeText({ name, typeArguments = [], package: from }: ReferenceType): string {
  if (TRANSPARENT_TYPES.has(name)) return typeText(typeArguments[0]);
  const texts = typeArguments.map(typeText).filter((text) => !/^(any|ArrayBufferLike)$/.test(text));
  return from !== "typescript" || texts.length === 0 ? name : `${name}<${texts.join(", ")}>`;
}

function unexportedText(target: DeclarationReflection, type: ReferenceType): string {
  if (target.children !== undefined) {
    referencedUnexportedTypes.set(target.name, target);
    return target.name;
  }
  const [signature] = target.signatures ?? [];
  if (signature !== undefined) return functionText(signature);
  // A computed type only validates or narrows its first type argument, so show that argument.
  const showsArgument = isComputed(type) || TRANSPARENT_TYPES.has(target.name);
  return typeText(showsArgument ? type.typeArguments?.[0] : target.type);
}

const functionText = (signature: SignatureReflection): string =>
  `(${parametersText(signature).join(", ")}) => ${typeText(signature.type)}`;

function keysText(type: SomeType): string {
  const names = type.type === "query" ? membersOfType(resolveReference(type.queryType)?.type) : [];
  return names.map(({ name }) => `"${name}"`).join(" | ") || "string";
}

function indexedText({ objectType, indexType }: IndexedAccessType): string {
  if (objectType.type === "mapped") return typeText(objectType.templateType);
  if (indexType.type === "literal")
    return typeText(membersOfType(objectType).find(({ name }) => name === indexType.value)?.type);
  const list = /^\[(.*)\]$/.exec(typeText(objectType))?.[1];
  return list?.replaceAll(", ", " | ") ?? COMPUTED_PLACEHOLDER;
}

type Field = DeclarationReflection | ParameterReflection;

/** Renders a field's type. Optional fields omit `| undefined`, which their `?` implies. */
export function valueText(field: Field): string {
  const [signature] = ("signatures" in field && field.signatures) || [];
  if (signature !== undefined) return functionText(signature);
  const text = typeText(field.type);
  if (!field.flags.isOptional) return text;
  const defined = text.replace(/ \| undefined$|^undefined \| /, "");
  return /^\(\(.*\)$/.test(defined) && !defined.includes(") | ") ? defined.slice(1, -1) : defined;
}

/** Renders a field's name, with `?` if it is optional. */
export function nameText({ name, flags, defaultValue }: Field): string {
  const optional = flags.isOptional || defaultValue !== undefined;
  return `${flags.isRest ? "..." : ""}${name.replace("__namedParameters", "options")}${optional ? "?" : ""}`;
}

const fieldText = (field: Field): string => `${nameText(field)}: ${valueText(field)}`;

/** Omits `this` and `...none`, which exist only for the type checker. */
const parametersText = ({ parameters = [] }: SignatureReflection): readonly string[] =>
  parameters.filter(({ name }) => name !== "this" && name !== "none").map(fieldText);

/** Renders a function's overloads, with parameters and return types. */
export function callsText(name: string, signatures: readonly SignatureReflection[]): string {
  const returnTypesDiffer = new Set(signatures.map(({ type }) => typeText(type))).size > 1;
  // Drop the `& { ... }` that narrows an options type, unless it determines the return type.
  const simplify = (parameter: string): string =>
    returnTypesDiffer || name.includes(".")
      ? parameter
      : parameter.replace(/(\w+(?:Options|Spec))(?: \| \1)? & \{.*\}$/, "$1");
  const calls = signatures.map((signature) => {
    const parameters = parametersText(signature).map(simplify);
    const result = name.startsWith("new ") ? "" : `: ${typeText(signature.type)}`;
    const line = `${name}(${parameters.join(", ")})${result}`;
    if (line.length <= 100 || parameters.length === 0) return line;
    return `${name}(\n${parameters.map((text) => `  ${text},\n`).join("")})${result}`;
  });
  return [...new Set(calls)].join("\n");
}
