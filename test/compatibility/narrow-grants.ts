/** The least that a role needs for each feature, as an app finds it by following the errors. */

const ALL = "select, insert, update, delete";

export const NARROW_GRANTS = {
  worker: [
    "usage on schema public",
    `${ALL} on queue_jobs, queue_workers, queue_processed_keys, queue_limits`,
    `${ALL} on queue_steps, queue_messages, queue_activity, queue_journal`,
    "select on queue_controls",
    "select, insert, delete on queue_output",
    "usage on sequence queue_jobs_id_seq",
  ],
  enqueue: [
    "usage on schema public",
    "insert on queue_jobs",
    "select (id, queue, name, status, available_at, idempotency_key, input_hash, ordering_key, finished_at, blockers) on queue_jobs",
    "select (name, idempotency_key, job_id, input_hash, expires_at) on queue_processed_keys",
    "select (deleted_outcome, deleted_job_id) on queue_processed_keys",
    "select on queue_workers",
    "usage on sequence queue_jobs_id_seq",
  ],
  debounce: [
    "select (created_at, lease_version, priority), update (payload, priority, max_attempts, available_at, trace_context) on queue_jobs",
  ],
  debounceAsTenant: ["update (start_by, context, tags, tag_hashes) on queue_jobs"],
  keepKey: [
    "select (keep_key_ms), update (idempotency_key, freed_key) on queue_jobs",
    "select (id, processed_at), update (idempotency_key, expires_at) on queue_processed_keys",
  ],
  restart: ["select (cancel_requested_at), update (ordering_key) on queue_jobs"],
  send: ["insert, select (id) on queue_messages"],
  sendOnce: ["select (name, idempotency_key, input_hash) on queue_messages"],
  wait: [
    "select (started_at, lease_version, result, last_error, error_history, progress, created_at) on queue_jobs",
    "select (result) on queue_processed_keys",
  ],
  followChildren: [
    "select (parent_id) on queue_jobs",
    "select (id, job_id, children, started_at, ended_at) on queue_steps",
  ],
  operate: [
    "select, update on queue_jobs, queue_schedules",
    `${ALL} on queue_controls, queue_steps`,
    "select on queue_workers, queue_limits, queue_activity",
  ],
  deleteJobs: [
    "select, update, delete on queue_jobs",
    "select, insert, update on queue_processed_keys",
    "select, delete on queue_steps, queue_journal, queue_output",
  ],
  eraseTenants: [
    "select, update, delete on queue_jobs, queue_limits",
    "select on queue_workers",
    "select, delete on queue_processed_keys, queue_steps, queue_journal, queue_output, queue_messages, queue_user_schedules, queue_controls",
  ],
} as const;

export type GrantedFeature = keyof typeof NARROW_GRANTS;

/** The statements that give a role the grants of these features. */
export const narrowGrantsSql = (role: string, ...features: readonly GrantedFeature[]): string =>
  features
    .flatMap((feature): readonly string[] => NARROW_GRANTS[feature])
    .map((grant) => `grant ${grant} to ${role};`)
    .join("\n");
