import type { OmittedGroups } from "../../admin/sql/group-pages.js";
import { toPrintable } from "./output.js";

const counted = (count: number, noun: string): string =>
  `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;

/** Says which job names have the error groups that a table leaves out, and how to see them. */
export function formatOmittedGroups(
  omitted: OmittedGroups["omitted"],
  advice: string,
): string | false {
  const lines = omitted.map(
    ({ name, errors, jobs }) =>
      `${counted(errors, "more error")} in ${toPrintable(name)}, with ${counted(jobs, "job")}`,
  );
  return lines.length > 0 && [...lines, advice].join("\n");
}
