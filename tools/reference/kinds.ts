/** Sorts the exports by how the reference shows them. */
import { type DeclarationReflection, ReflectionKind } from "typedoc";
import { isDeprecated, isMethod, membersOf } from "./shapes.js";

/** The types whose methods get headings, with what the manual calls their objects. */
export const OBJECTS: Readonly<Record<string, string>> = {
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
const OPTION_TYPE =
  /(Options?|Config|Spec|Settings|Filter|Selection)$|^(Duration|FoundPage|GrowingBackoff|Hooks|(Key|Queue)Limit|StartRate|LimitOverride|Retention|ScheduleOf|ShapeChange|StepName|TablePlace|WaitTime|WorkerSetup)$/;

/**
 * The types that are shown by their comment alone. They describe objects of other libraries, or
 * what an app gets from one function and hands on to another, or they only steer the compiler.
 */
const OPAQUE_TYPE =
  /^(Added|BacklogLimit|BatchDatabase|BatchHandlerFor|(Console|Pino)Logger|Debounce|DefinedHandlers|Job(Context|Definition)|Node(Request|Response)|Pg\w+|Queue\w+(Row|Table)|QueueTables|Schema|StepValue|TableNames)$/;

/** The sections of a page, in their order. */
export const SECTIONS = [
  "Functions",
  "Methods",
  "Options",
  "Errors",
  "Constants",
  "Types",
] as const;

/** The section in which a declaration stands. */
export function sectionOf({ kind, name }: DeclarationReflection): (typeof SECTIONS)[number] {
  if (kind === ReflectionKind.Function) return "Functions";
  if (kind === ReflectionKind.Class) return "Errors";
  if (kind === ReflectionKind.Variable) return "Constants";
  if (name in OBJECTS) return "Methods";
  return OPTION_TYPE.test(name) ? "Options" : "Types";
}

/** Whether a declaration is shown by its comment alone. */
export const isOpaque = ({ kind, name }: DeclarationReflection): boolean =>
  kind === ReflectionKind.Variable || OPAQUE_TYPE.test(name);

/** The members that the reference shows of a declaration. */
export const shownMembersOf = (type: DeclarationReflection): readonly DeclarationReflection[] =>
  isOpaque(type) ? [] : membersOf(type).filter((member) => !isDeprecated(member));

/** Compares for the order of the alphabet. */
export const byName = (a: DeclarationReflection, b: DeclarationReflection): number =>
  a.name.localeCompare(b.name, "en");

/** The members of a type that get headings. */
export const methodsOf = (type: DeclarationReflection): readonly DeclarationReflection[] =>
  type.name in OBJECTS ? shownMembersOf(type).filter(isMethod).toSorted(byName) : [];
