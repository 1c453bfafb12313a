/** Hides other tenants' jobs from `watch` and `waitForJob`. */
import { checkBoolean } from "../../base/options.js";
import { presentNameOf } from "../../define/earlier-names.js";
import { tenantIn } from "../../define/job-context.js";
import { isKeyOfTenant, keyOfTenant } from "../../define/tenant.js";
import type { AnswerParts, WaitOptions } from "./define.js";
import type { OutputPage } from "./output-pages.js";
import type { SeenJob } from "./sql.js";

export type IsVisible = (job: SeenJob | "missing", page: OutputPage | undefined) => boolean;

/**
 * Returns a check for whether the tenant may read a job, or undefined if the caller may read all
 * jobs. A job without a tenant is visible to every tenant.
 */
export function tenantScope(
  { jobs, jobContext }: AnswerParts,
  who: string,
  tenant: string | null,
  { allTenants = false }: Pick<WaitOptions, "allTenants">,
): IsVisible | undefined {
  checkBoolean(`${who}: allTenants`, allTenants);
  if (allTenants || tenant === null || jobContext === undefined) return undefined;
  const mayReadJob = ({ name, owner }: SeenJob): boolean => {
    if (owner === undefined) return false;
    // A shared job has the context of the tenant that happened to enqueue it first.
    const isShared = jobs[presentNameOf(jobs, name)]?.sharedKeys;
    const usesContext = !isShared && owner.context !== undefined;
    const ofJob = (usesContext ? tenantIn(jobContext, () => owner.context) : null) ?? owner.tag;
    if (ofJob != null) return ofJob === tenant;
    return owner.keys.every(
      (key) => key === null || !isKeyOfTenant(key) || key.startsWith(keyOfTenant(tenant, "")),
    );
  };
  return (job, page) => {
    if (page?.tenant != null) return page.tenant === tenant;
    return job === "missing" ? page?.tenant === null : mayReadJob(job);
  };
}
