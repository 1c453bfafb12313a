import { keepsProgress } from "../../row/states.js";
import type { Progress } from "../../tables/progress.js";

/**
 * SQL for the progress of the job at hand, as jsonb. Null: nothing was reported.
 *
 * No claim and no retry clears the column, so that jobs without progress cost nothing. Instead, what
 * an earlier attempt has reported does not count once the next one has begun. A durable function goes on
 * where it was, so its progress stays until the next report.
 */
export const presentProgress = `
  case when started_at is not null and (progress -> 'run' = to_jsonb(lease_version) or ${keepsProgress()}) then progress end`;

/** Reads the stored JSON, which may have been written by hand. */
export function readProgress(json: unknown): Progress | null {
  if (typeof json !== "object" || json === null) return null;
  const { done, of, note } = json as Readonly<Record<string, unknown>>;
  return {
    ...(typeof done === "number" && { done }),
    ...(typeof of === "number" && { of }),
    ...(typeof note === "string" && { note }),
  };
}
