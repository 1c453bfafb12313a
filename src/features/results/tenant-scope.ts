/** Hides other tenants' jobs from `watch` and `waitForJob`. */
import { checkBoolean } from "../../base/options.js";
import { formatGrantHint } from "../../db/grants/grants.js";
import { currentJobName } from "../../define/earlier-names.js";
import { type OwnerEvidence, resolveJobOwner } from "../../define/job-owner.js";
import { QueueError } from "../../errors.js";
import type { JobWatchDeps, WaitOptions } from "./define.js";
import type { OutputPage } from "./output-pages.js";
import type { JobSnapshot } from "./sql.js";

/** @throws {QueueError} `TABLES_MISSING` if the role may not read which tenant the job has. */
export type VisibilityCheck = (job: JobSnapshot | "missing", page?: OutputPage) => boolean;

/**
 * Returns a check for whether the tenant may read a job, or undefined if the caller may read all
 * jobs. A job without a tenant is visible to every tenant.
 */
export function createVisibilityCheck(
  deps: JobWatchDeps,
  caller: string,
  tenant: string | null,
  { allTenants = false }: Pick<WaitOptions, "allTenants">,
): VisibilityCheck | undefined {
  checkBoolean(`${caller}: allTenants`, allTenants);
  if (allTenants || tenant === null) return undefined;
  return (job, page) => {
    const recorded = page?.tenant;
    const evidence = job === "missing" ? recorded !== undefined && {} : job.owner;
    if (!evidence) return false;
    if ("deniedRole" in evidence) throw missingGrantError(deps, caller, evidence.deniedRole);
    const owner = resolveJobOwner(deps, { ...evidence, recorded });
    if (owner !== null) return owner === tenant;
    return recorded === null || !mayHaveLostTag(deps, evidence);
  };
}

/** Whether only a processed key is left of a job whose definition may have tagged it with a tenant. */
function mayHaveLostTag({ jobs }: JobWatchDeps, { name, tag }: OwnerEvidence): boolean {
  if (name == null || tag !== undefined) return false;
  const definition = jobs[currentJobName(jobs, name)];
  return definition?.tags !== undefined && !definition.sharedKeys;
}

function missingGrantError({ tables }: JobWatchDeps, caller: string, role: unknown): QueueError {
  const hint = formatGrantHint([`select (context, tags) on ${tables.jobs}`], String(role));
  const message = `${caller}: this role may not read which tenant a job belongs to. ${hint}`;
  const cause = Object.assign(new Error(message), { code: "42501" });
  return new QueueError("TABLES_MISSING", message, { cause });
}
