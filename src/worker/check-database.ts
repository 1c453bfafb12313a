import type { Executor } from "../drizzle/executor.js";
import { refuseHidden } from "../queries/server/hidden-rows.js";
import { requireInstalled } from "../row/installed.js";
import type { WorkerSetup } from "./context.js";

/**
 * Errors if the migration has not run, if the worker's role lacks a grant, or if row-level security
 * hides all jobs from that role.
 */
export async function checkDatabase(
  { tables, settings }: WorkerSetup,
  executor: Executor,
): Promise<void> {
  const ofJournal = settings.retention.keepsJournal ? (["write the journal"] as const) : [];
  await requireInstalled(executor, tables, ["run jobs", ...ofJournal]);
  await refuseHidden(executor, tables, "jobs");
}
