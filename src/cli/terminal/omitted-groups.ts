import type { OmittedGroups } from "../../admin/counts/group-pages-sql.js";
import { pluralize } from "../../feature-admin/format.js";
import { toPrintable } from "./output.js";

/** Says which job names have the error groups that a table leaves out, and how to see them. */
export function formatOmittedGroups(
  omitted: OmittedGroups["omitted"],
  advice: string,
): string | false {
  const lines = omitted.map(
    ({ name, errors, jobs }) =>
      `${pluralize(errors, "more error")} in ${toPrintable(name)}, with ${pluralize(jobs, "job")}`,
  );
  return lines.length > 0 && [...lines, advice].join("\n");
}
