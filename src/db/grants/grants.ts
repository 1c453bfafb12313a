/**
 * The grants that an app's statements need. `required-grants.ts` adds those of workers and
 * operators.
 */

/** The unprefixed name of a table or sequence, and privileges on it in GRANT syntax. */
export type Grant = readonly [table: string, privileges: string];

/**
 * The grants required for each app operation. Each key completes the message "This role may not …".
 */
export const APP_GRANTS = {
  enqueue: [
    [
      "jobs",
      "insert, select (id, queue, name, status, available_at, idempotency_key, input_hash, ordering_key, finished_at, blockers)",
    ],
    ["processed_keys", "select (name, idempotency_key, job_id, input_hash, expires_at)"],
    ["workers", "select"],
  ],
  debounce: [
    [
      "jobs",
      "select (created_at, lease_version, priority), update (payload, priority, max_attempts, available_at, trace_context)",
    ],
  ],
  "debounce with limit keys": [["jobs", "update (fair_key, line_checked_at, unshifted_at)"]],
  "free idempotency keys": [
    ["jobs", "select (keep_key_ms), update (idempotency_key, freed_key)"],
    ["processed_keys", "select (id, processed_at), update (idempotency_key, expires_at)"],
  ],
  "restart cancelled jobs": [["jobs", "select (cancel_requested_at), update (ordering_key)"]],
  "measure payloads": [["jobs", "select (payload)"]],
  "take back an enqueue batch": [["jobs", "delete"]],
  "send messages": [["messages", "insert, select (id)"]],
  "send messages once": [["messages", "select (name, idempotency_key, input_hash)"]],
  "take back a message": [["messages", "delete"]],
  "wait for jobs": [
    [
      "jobs",
      "select (id, name, status, available_at, idempotency_key, started_at, lease_version, result, last_error, error_history, progress, created_at)",
    ],
    ["processed_keys", "select (name, idempotency_key, job_id, expires_at, result)"],
  ],
} as const satisfies Readonly<Record<string, readonly Grant[]>>;

/**
 * Formats the hint that lists the GRANT statements for a role.
 *
 * @param privileges In GRANT syntax, such as `select on "public"."queue_jobs"`.
 */
export const formatGrantHint = (privileges: readonly string[], role: string): string =>
  `Have the table owner run: ${privileges.map((each) => `grant ${each} to ${role};`).join(" ")}`;
