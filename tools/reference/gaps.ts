/** Finds what the reference cannot describe, since the source does not. */
import { relative } from "node:path";
import { type DeclarationReflection, ReferenceReflection, ReflectionKind } from "typedoc";
import { projectFolder } from "../../test/docs/pages.js";
import { commentOf, OPTION_TYPE } from "./pages.js";
import type { Api } from "./read-api.js";
import {
  inlineMembersOf,
  isDeprecated,
  isMethod,
  membersOf,
  membersOfType,
  signaturesOf,
  targetOf,
} from "./shapes.js";

/** A line for each export, option and method that has no comment, or that is on no page. */
export function gapsOf(api: Api, pages: ReadonlyMap<string, string>): readonly string[] {
  const text = [...pages.values()].join("\n");
  const exported = [...api.values()].flat().filter((one) => !(one instanceof ReferenceReflection));
  const current = exported.filter((one) => !isDeprecated(one));
  const methods = current.flatMap(membersOf).filter(isMethod);
  const options = [
    ...current.filter(({ name }) => OPTION_TYPE.test(name)).flatMap(membersOf),
    ...[...current, ...methods].flatMap(optionsOfCalls),
  ].flatMap(withInner);
  const gaps = [...current, ...methods, ...options]
    .filter((one) => !isDeprecated(one))
    .flatMap((one) => {
      if (!commentOf(one)?.summary.length) return `${at(one)} has no comment.`;
      const shown = new RegExp(`(\`|# |\\.)${one.name}\\??(\`|$)`, "m").test(text);
      return shown ? [] : `${at(one)} is on no page.`;
    });
  return [...new Set(gaps)].sort();
}

/** The members of each parameter that is called `options` or the like, whether its type is exported or not. */
const optionsOfCalls = (owner: DeclarationReflection): readonly DeclarationReflection[] =>
  signaturesOf(owner)
    .flatMap(({ parameters = [] }) => parameters)
    .filter(({ name }) => /^(options|spec|settings|filter|selection|__namedParameters)$/.test(name))
    .flatMap(({ type }) => (type?.type === "union" ? type.types : [type]))
    .flatMap(membersOfType);

/** An option, and those that it holds in braces or in a type of options. */
function withInner(option: DeclarationReflection): readonly DeclarationReflection[] {
  const { type } = option;
  const named = (type?.type === "union" ? type.types : [type])
    .map(targetOf)
    .flatMap((target) =>
      target?.kind === ReflectionKind.Interface && OPTION_TYPE.test(target.name)
        ? membersOf(target)
        : [],
    );
  return isDeprecated(option)
    ? []
    : [option, ...[...inlineMembersOf(type), ...named].flatMap(withInner)];
}

const at = ({ sources, name }: DeclarationReflection): string =>
  `${relative(projectFolder, sources?.[0]?.fullFileName ?? "")}:${sources?.[0]?.line}: ${name}`;
