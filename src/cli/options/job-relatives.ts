/** Decides whether `cancel` includes the parents and children of the selected jobs. */

import { formatList } from "../../feature-admin/format.js";
import { formatJobs } from "../../operator/bulk/describe-plan.js";
import {
  type ChangePlan,
  findRelatives,
  getPlannedIds,
  KINSHIPS,
} from "../../operator/bulk/plan.js";
import type { Kinship } from "../../operator/bulk/relatives-sql.js";
import { UsageError } from "../command.js";
import type { JobCommandRequest } from "../job-change/types.js";
import { confirm } from "../terminal/confirm.js";
import { hasSearchOption } from "./job-options.js";
import { getPolicy, mayAsk } from "./scheduled-jobs.js";

const MAX_LISTED_RELATIVES = 10;

const EFFECTS = {
  parents: "Waiting parents, which may run their error handling",
  children: "Child jobs that will go on",
};

const RESULT_NOTES = {
  parents: (list: string): string =>
    `Waiting parents were not cancelled, and may run their error handling: ${list}. To cancel them too, pass their ids.`,
  children: (list: string): string =>
    `Child jobs were not cancelled: ${list}. Use --with-children to cancel them too.`,
};

/**
 * Adds relatives to a cancel, and returns notes about those that are left out. It asks only with
 * a search or `--with-parents`. Scripts that are older than those flags expect no prompt.
 *
 * @throws {UsageError} If the operator declines.
 */
export async function chooseRelatives(
  request: JobCommandRequest,
  selected: ChangePlan,
): Promise<{ readonly plan: ChangePlan; readonly notes: readonly string[] }> {
  if (selected.change.action !== "cancel") return { plan: selected, notes: [] };
  const { options } = request;
  const asks = hasSearchOption(options)
    ? mayAsk(options)
    : options["with-parents"] === true && getPolicy(request) === "ask";
  const flagged = KINSHIPS.filter((kind) => options[`with-${kind}`]);
  const added = new Map<Kinship, readonly number[]>(flagged.map((kind) => [kind, []]));
  const plan = { ...selected, added };
  const countJobs = (): number => getPlannedIds(plan).length;
  const notes = new Map<string, string>();
  const offer = async (kind: Kinship): Promise<void> => {
    const found = await findRelatives(request, plan, kind);
    const list = formatList(found.map(String), MAX_LISTED_RELATIVES);
    const count = `${EFFECTS[kind]}: ${formatJobs(found.length)} (${list}).`;
    const note = options["dry-run"]
      ? `${count} Use --with-${kind} to cancel them too.`
      : RESULT_NOTES[kind](list);
    if (notes.get(kind) === note) return;
    notes.delete(kind);
    if (found.length === 0) return;
    if (flagged.includes(kind) || (asks && (await confirm(`${count} Cancel them too?`))))
      added.set(kind, [...(added.get(kind) ?? []), ...found]);
    else notes.set(kind, note);
  };
  // An included parent may have more children, and an included child more parents.
  for (let searched = 0; searched < countJobs(); ) {
    searched = countJobs();
    for (const kind of KINSHIPS) await offer(kind);
  }
  if (asks && notes.size > 0 && !(await confirm(`Cancel ${formatJobs(countJobs())} without them?`)))
    throw new UsageError("Nothing was changed.");
  return { plan, notes: [...notes.values()] };
}
