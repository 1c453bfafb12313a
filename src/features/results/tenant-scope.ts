/** Hides other tenants' jobs from `watch` and `waitForJob`. */
import { checkBoolean } from "../../base/options.js";
import { formatGrantHint } from "../../db/grants/grants.js";
import { currentJobName } from "../../define/earlier-names.js";
import { assertNoContext } from "../../define/job-context.js";
import { type OwnerEvidence, resolveJobOwner } from "../../define/job-owner.js";
import { resolveTenant } from "../../define/tenant.js";
import { QueueError, usageError } from "../../errors.js";
import type { JobWatchDeps, WaitOptions } from "./define.js";
import type { OutputPage } from "./output-pages.js";
import type { JobSnapshot } from "./sql.js";

/**
 * @throws {QueueError} `INVALID_OPTION` if the job has a tenant and the reader has none,
 * `TABLES_MISSING` if the role may not read which tenant the job has.
 */
export type VisibilityCheck = (job: JobSnapshot | "missing", page?: OutputPage) => boolean;

/**
 * Returns a check for whether the tenant may read a job, or undefined if the caller may read all
 * jobs. A job without a tenant is visible to every reader.
 *
 * @param current The reader's tenant, unless the `context` option names another.
 */
export function createVisibilityCheck(
  deps: JobWatchDeps,
  caller: string,
  current: string | null,
  { context, allTenants = false }: Pick<WaitOptions<unknown>, "context" | "allTenants">,
): VisibilityCheck | undefined {
  checkBoolean(`${caller}: allTenants`, allTenants);
  if (deps.jobContext === undefined) assertNoContext(`${caller}: context`, context);
  if (allTenants || !deps.jobContext?.tenant) return undefined;
  const tenant = context === undefined ? current : resolveTenant(deps.jobContext, context).tenant;
  return (job, page) => {
    const recorded = page?.tenant;
    const evidence = job === "missing" ? recorded !== undefined && {} : job.owner;
    if (!evidence) return false;
    if ("deniedRole" in evidence) throw missingGrantError(deps, caller, evidence.deniedRole);
    const owner = resolveJobOwner(deps, { ...evidence, recorded });
    if (owner === null && (recorded === null || !mayHaveLostTag(deps, evidence))) return true;
    if (tenant !== null) return owner === tenant;
    throw usageError(
      `${caller}: the caller has no tenant, so it may read only jobs that are known to have none. Pass the caller's context in the context option. In code that no user can reach, you can pass allTenants: true instead.`,
    );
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
