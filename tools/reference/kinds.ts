/** Classifies exports by how the API reference displays them. */
import { type DeclarationReflection, ReflectionKind } from "typedoc";
import { getMembers, isMethod } from "./shapes.js";

/**
 * The types whose methods get their own headings, mapped to the variable names used in the manual.
 */
export const INSTANCE_NAMES: Readonly<Record<string, string>> = {
  Queue: "queue",
  Worker: "worker",
  Step: "step",
  Output: "output",
  QueueAdmin: "admin",
  Scheduler: "scheduler",
  Drain: "drain",
  Dashboard: "dashboard",
  TestSteps: "steps",
};

/** Matches the names of option types. */
const OPTION_TYPE =
  /(Options?|Config|Spec|Settings|Filter|Selection)$|^(Duration|ExponentialBackoff|FoundPage|Hooks|(Key|Queue)Limit|StartRate|LimitOverride|Retention|ScheduleOf|StepName|WaitTime|WorkerSetup)$/;

/**
 * Matches types whose members are not listed: third-party objects, handles that an app only passes
 * along, and type-level helpers.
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

/** Returns the page section that a declaration belongs in. */
export function getSection({ kind, name }: DeclarationReflection): (typeof SECTIONS)[number] {
  if (kind === ReflectionKind.Function) return "Functions";
  if (kind === ReflectionKind.Class) return "Errors";
  if (kind === ReflectionKind.Variable) return "Constants";
  if (name in INSTANCE_NAMES) return "Methods";
  return OPTION_TYPE.test(name) ? "Options" : "Types";
}

/** Whether the reference shows only a declaration's doc comment, without its members. */
export const isOpaque = ({ kind, name }: DeclarationReflection): boolean =>
  kind === ReflectionKind.Variable || OPAQUE_TYPE.test(name);

export const getVisibleMembers = (type: DeclarationReflection): readonly DeclarationReflection[] =>
  isOpaque(type) ? [] : getMembers(type);

export const byName = (a: DeclarationReflection, b: DeclarationReflection): number =>
  a.name.localeCompare(b.name, "en");

/** Returns the methods that get their own headings. */
export const getMethods = (type: DeclarationReflection): readonly DeclarationReflection[] =>
  type.name in INSTANCE_NAMES ? getVisibleMembers(type).filter(isMethod).toSorted(byName) : [];
