/** The `progress` column holds the handler's last report, and the steps that a run is in. */
import type { StoredProgress } from "./types.js";

export const MAX_UNFINISHED_STEPS = 100;

/** The steps that a run has begun and not stored, with the time since each began. */
export interface ReportedSteps {
  /** The job's `lease_version` in that run. */
  readonly run: number;
  readonly named: readonly { readonly name: string; readonly forMs: number }[];
}

/** The handler's report, its run's steps, or both. */
export type ProgressUpdate = Partial<StoredProgress> & {
  readonly steps?: ReportedSteps | undefined;
};

/**
 * SQL for the `progress` of `job` after a {@link ProgressUpdate}, or null if `update` is null. A
 * report replaces the last report, and a list of steps the last list.
 */
export const updatedProgressSql = (update: string): string => `(
  select case
    when report ? 'run' then jsonb_strip_nulls(jsonb_build_object('steps', job.progress -> 'steps', 'stepsAtMs', job.progress -> 'stepsAtMs'))
    else coalesce(job.progress, '{}')
  end || report || case
    when report ? 'steps' then jsonb_build_object('stepsAtMs', date_part('epoch', statement_timestamp()) * 1000::float8) else '{}'
  end
  from (select ${update} as report) as own
)`;
