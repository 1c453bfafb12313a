import { CANCEL_REQUEST_PREFIX } from "../../../src/engine/listen/sql.js";

/** The fault injected at a crash point. */
export type CrashAction =
  /** The process is killed; the statement never arrives. */
  | "kill-before"
  /** The statement executes, but the process is killed before it receives the response. */
  | "kill-after"
  /** The connection breaks; the statement never arrives. */
  | "cut-before"
  /** The statement executes, but the connection breaks before the response arrives. */
  | "answer-lost"
  /** The response arrives, and then the connection breaks. */
  | "cut-after";

export const CRASH_ACTIONS: readonly CrashAction[] = [
  "kill-before",
  "kill-after",
  "cut-before",
  "answer-lost",
  "cut-after",
];

/** A statement at which the harness injects a fault. */
export interface CrashPoint {
  readonly name: string;
  /** The process that sends the statement. */
  readonly by: "worker" | "producer";
  /** Matches the statement's label: its prepared name, or the start of its SQL. */
  readonly statement: RegExp;
  /** Matches only if it runs as a named prepared statement. */
  readonly isPrepared?: true;
  /** Which matching statement to target, counting from 1. */
  readonly nth?: number;
  /** Ignores matching statements until the step with this name has started. */
  readonly step?: string;
  /** Must match the previous statement on the same connection. */
  readonly follows?: RegExp;
  /** An earlier fault that is needed to make the process send this statement. */
  readonly after?: { readonly statement: RegExp; readonly deed: CrashAction };
  /**
   * A NOTIFY payload prefix, sent with the worker's id until the statement appears. Without
   * notifications, every claim on a slow machine could be a scan.
   */
  readonly notification?: string;
  /**
   * Adds a job that writes output. Off by default, as its steps would shift `nth` for other points.
   */
  readonly needsOutput?: true;
  /** The worker's retention of done jobs, which determines the statements that it sends. */
  readonly retention?: "keep" | "delete" | "journal";
  /** The worker's driver. @default node-postgres */
  readonly driver?: "postgres.js";
}

/** Matched by SQL, because statements in the app's transaction are unnamed. */
const STEP_COMMIT_PATTERN = /^with locked_job as/;
const LINK_CHILDREN_PATTERN = /^with step as/;
const SEND_MESSAGE_PATTERN = /^insert into .*queue_messages/;

/** Matches settle statements with an `end` outcome, but not `end_waits`. */
const SETTLE_END_PATTERN = /(^|_)end(?!_waits)/;

const PER_KEY_CLAIM_PATTERN = /^limited_claim_in_turns/;

/** Batched step writes. The durable job writes "dice", two fallback steps, then a retry backoff. */
const WRITE_STEPS_PATTERN = /^write_steps$/;

/** The write of the first step that the durable job runs after catching a step error. */
export const FALLBACK_POINT: CrashPoint = {
  name: "steps: next record",
  by: "worker",
  statement: WRITE_STEPS_PATTERN,
  step: "invoice",
};

/** Crash points for durable steps and messages. */
const STEP_POINTS: readonly CrashPoint[] = [
  { name: "steps: check whether steps are in use", by: "worker", statement: /^has_(any_)?steps/ },
  { name: "steps: load", by: "worker", statement: /^load_steps/ },
  { name: "steps: first record", by: "worker", statement: WRITE_STEPS_PATTERN },
  FALLBACK_POINT,
  { name: "steps: retry backoff", by: "worker", statement: WRITE_STEPS_PATTERN, step: "fetch" },
  { name: "steps: record during a wait", by: "worker", statement: /^write_steps_beside_waits/ },
  ...[
    "count a caught error",
    "store a caught error",
    "renew the attempts for a fallback",
    "store a final failure",
    "end the loser of a race",
  ].map(
    (name, at): CrashPoint => ({
      name: `steps: ${name}`,
      by: "worker",
      statement: /^change_steps/,
      nth: at + 1,
    }),
  ),
  { name: "steps: restart", by: "worker", statement: /(^|_)restart(_|$)/ },
  { name: "steps: writes of a step", by: "worker", statement: /^insert into ledger\.step_effects/ },
  { name: "steps: record in a commit", by: "worker", statement: STEP_COMMIT_PATTERN },
  { name: "steps: enqueue of children without keys", by: "worker", statement: /^enqueue_children/ },
  { name: "steps: enqueue of children with keys", by: "worker", statement: /^with item as/ },
  {
    name: "steps: check for a deadlock",
    by: "worker",
    statement: /^select null::text as name from/,
  },
  { name: "steps: second check for a deadlock", by: "worker", statement: /^find_deadlock/ },
  { name: "steps: children's ids", by: "worker", statement: LINK_CHILDREN_PATTERN },
  {
    name: "steps: commit of children",
    by: "worker",
    statement: /^commit/,
    follows: LINK_CHILDREN_PATTERN,
  },
  { name: "steps: resolve waits", by: "worker", statement: /^end_waits/ },
  { name: "steps: resolve waits again", by: "worker", statement: /^end_waits/, nth: 3 },
  { name: "steps: suspend", by: "worker", statement: /(^|_)wait(_|$)/ },
  { name: "steps: suspend again", by: "worker", statement: /(^|_)wait(_|$)/, nth: 2 },
  { name: "steps: wake parents", by: "worker", statement: /^wake_parents/ },
  { name: "steps: check a wait for an earlier job", by: "worker", statement: /^poll_parent_steps/ },
  { name: "steps: deliver messages", by: "worker", statement: /^deliver_messages/ },
  { name: "steps: sweep for missed wake-ups", by: "worker", statement: /^recover_lost_wake_ups/ },
  { name: "steps: check for old children", by: "worker", statement: /^find_old_children/ },
  {
    name: "steps: delete old children",
    by: "worker",
    statement: /^prune_children/,
    retention: "delete",
  },
  { name: "steps: prune steps", by: "worker", statement: /^prune_steps/ },
  { name: "steps: prune messages", by: "worker", statement: /^prune_messages/ },
  { name: "steps: progress", by: "worker", statement: /^write_progress/ },
  { name: "send a message", by: "producer", statement: SEND_MESSAGE_PATTERN },
  {
    name: "commit of a message",
    by: "producer",
    statement: /^commit/,
    follows: SEND_MESSAGE_PATTERN,
  },
];

/** The guard, a role switch and COMMIT are pipelined, so a guard that executes also commits. */
const COMMIT_GUARD_PATTERN = /^with done as/;
/** A write that the callback has returned is the first statement of that pipeline. */
const LAST_WRITE_PATTERN = /^with "debit" as/;
const SET_ROLE_PATTERN = /^select set_config\('role'/;
const TRANSACTION_INFO_PATTERN = /^select pg_backend_pid\(\) as backend, case/;

const SET_LIMIT_PATTERN = /^insert into .*queue_controls/;
const LOG_LIMIT_PATTERN = /^insert into ledger\.limits/;

const LIMIT_POINTS: readonly CrashPoint[] = [
  { name: "limits: store the limits of keys", by: "worker", statement: /^store_key_limits/ },
  { name: "limits: per-key claim", by: "worker", statement: PER_KEY_CLAIM_PATTERN },
  { name: "limits: a later per-key claim", by: "worker", statement: PER_KEY_CLAIM_PATTERN, nth: 3 },
  { name: "limits: cursor scan", by: "worker", statement: /^compute_key_cursors/ },
  {
    name: "limits: release of unacknowledged claims",
    by: "worker",
    statement: /^find_orphans_of_limited_claim_in_turns/,
    after: { statement: PER_KEY_CLAIM_PATTERN, deed: "answer-lost" },
  },
  { name: "rates: confirm starts", by: "worker", statement: /^confirm_starts/ },
  { name: "rates: unpark a key", by: "worker", statement: /^park_and_unpark/ },
  { name: "rates: settle with a throttle", by: "worker", statement: /_throttle/ },
  { name: "rates: prune throttles", by: "worker", statement: /^prune_limits/ },
  { name: "rates: change a limit", by: "producer", statement: SET_LIMIT_PATTERN },
  { name: "rates: log a changed limit", by: "producer", statement: LOG_LIMIT_PATTERN },
  {
    name: "rates: commit of a limit",
    by: "producer",
    statement: /^commit/,
    follows: LOG_LIMIT_PATTERN,
  },
];

/**
 * Crash points for `cancelsRunning`. The last two statements are sent by name only when a commit
 * overlaps an uncommitted enqueue.
 */
const CANCELS_RUNNING_POINTS: readonly CrashPoint[] = [
  { name: "outdated: enqueue", by: "producer", statement: /^with listed as/ },
  { name: "outdated: cancel", by: "worker", statement: /^cancel_outdated/ },
  { name: "outdated: a later cancel", by: "worker", statement: /^cancel_outdated/, nth: 2 },
  {
    name: "outdated: lock against enqueues",
    by: "worker",
    statement: /^select id from \S*queue_jobs\S* as job|^try_lock_job/,
  },
  {
    name: "outdated: check for a newer job",
    by: "worker",
    statement: /^select head\.\* from|^has_newer_job/,
  },
];

/** Crash points for workers that move finished jobs to the journal. */
export const JOURNAL_POINTS: readonly CrashPoint[] = [
  { name: "journal: move a job", statement: /^journal_.*remove/ },
  { name: "journal: move a job after its commit", statement: /^journal_.*discard/ },
  { name: "journal: move old jobs", statement: /^prune_(jobs|children)_to_journal/ },
  { name: "journal: check for old entries", statement: /^find_old_journal/ },
  { name: "journal: prune", statement: /^prune_journal/ },
].map((point) => ({ ...point, by: "worker", retention: "journal" }));

const FLUSH_OUTPUT_PATTERN = /^write_output/;

const OUTPUT_POINTS: readonly CrashPoint[] = [
  { name: "output: first flush", statement: FLUSH_OUTPUT_PATTERN },
  { name: "output: a flush in mid-stream", statement: FLUSH_OUTPUT_PATTERN, nth: 7 },
  { name: "output: flush in a commit", statement: /^with flushing as/ },
  { name: "output: load", statement: /^load_output/ },
  { name: "output: check the table", statement: /^may_use_output/ },
  { name: "output: prune", statement: /^prune_output/ },
].map((point) => ({ ...point, by: "worker", needsOutput: true }));

/** postgres.js takes the plain path, on which COMMIT is not pipelined. */
const POSTGRES_JS_POINTS: readonly CrashPoint[] = [
  { name: "postgres.js: begin", statement: /^begin/ },
  { name: "postgres.js: setup", statement: TRANSACTION_INFO_PATTERN },
  { name: "postgres.js: guard", statement: COMMIT_GUARD_PATTERN },
  { name: "postgres.js: commit", statement: /^commit/, follows: COMMIT_GUARD_PATTERN },
].map((point) => ({ ...point, by: "worker", driver: "postgres.js" }));

/** Every statement that a worker or an enqueueing app sends. */
export const CRASH_POINTS: readonly CrashPoint[] = [
  {
    name: "session settings",
    by: "worker",
    statement: /^select set_config\('drizzle_queue\.default_isolation'/,
  },
  { name: "backend pid", by: "worker", statement: /^select pg_backend_pid\(\) as pid/ },
  { name: "read the worker's role", by: "worker", statement: /^get_role/ },
  { name: "check the default isolation level", by: "worker", statement: /^get_default_isolation/ },
  { name: "check for stalled transactions", by: "worker", statement: /^find_stalled_transactions/ },
  { name: "check for unserved queues", by: "worker", statement: /^find_unserved_jobs/ },
  { name: "check an optional grant", by: "worker", statement: /^may_run_user_schedules/ },
  { name: "poll for user schedules", by: "worker", statement: /^next_due_user_schedules/ },
  { name: "check row-level security", by: "worker", statement: /^find_hidden_rows/ },
  { name: "check the migration", by: "worker", statement: /^find_missing_objects/ },
  { name: "read the limits of keys", by: "worker", statement: /^read_key_limits/ },
  { name: "delete dead workers", by: "worker", statement: /^delete_dead_workers/ },
  { name: "check the storage settings", by: "worker", statement: /^may_set_storage/ },
  { name: "storage settings", by: "worker", statement: /^set_storage/ },
  // Only the first worker with a given retention stores it.
  { name: "share the retention", by: "worker", statement: /^(read|store)_retention/ },
  { name: "check for old jobs", by: "worker", statement: /^find_old_jobs/ },
  { name: "expire the keys of deleted jobs", by: "worker", statement: /^expire_deleted_keys/ },
  { name: "prune", by: "worker", statement: /^prune_processed_keys/ },
  // `roll_up_activity` is sent in one minute out of five.
  { name: "activity: write", by: "worker", statement: /^(add|roll_up)_activity/ },
  { name: "listen", by: "worker", statement: /^listen/ },
  { name: "register worker", by: "worker", statement: /^register/ },
  { name: "unregister worker", by: "worker", statement: /^unregister/ },
  { name: "claim with scan", by: "worker", statement: /^scan/ },
  { name: "claim", by: "worker", statement: /^(?!limited)(.*_)?claim/, notification: "" },
  ...LIMIT_POINTS,
  ...CANCELS_RUNNING_POINTS,
  { name: "legacy rows: check", by: "worker", statement: /^detect_legacy_rows/ },
  { name: "legacy rows: convert", by: "worker", statement: /^convert_legacy_rows/ },
  { name: "search for jobs of ordering keys", by: "worker", statement: /^search_heads/ },
  { name: "unblock the next job of a key", by: "worker", statement: /^unblock_heads/ },
  { name: "start of a successor", by: "worker", statement: /_successors/ },
  {
    name: "start of a successor after a delete",
    by: "worker",
    statement: /remove.*_successors/,
    retention: "delete",
  },
  {
    name: "release of an unacknowledged successor",
    by: "worker",
    statement: /^find_orphaned_leases$/,
    after: { statement: /_successors/, deed: "answer-lost" },
  },
  { name: "renew", by: "worker", statement: /^renew/ },
  { name: "begin of a commit", by: "worker", statement: /^begin/ },
  {
    name: "transaction info of a commit",
    by: "worker",
    statement: TRANSACTION_INFO_PATTERN,
  },
  { name: "effect", by: "worker", statement: /^insert into ledger\.effects/ },
  { name: "account", by: "worker", statement: /^update ledger\.accounts set balance = balance \+/ },
  { name: "last write", by: "worker", statement: LAST_WRITE_PATTERN },
  { name: "a later last write", by: "worker", statement: LAST_WRITE_PATTERN, nth: 2 },
  {
    name: "last write: role switch",
    by: "worker",
    statement: SET_ROLE_PATTERN,
    follows: LAST_WRITE_PATTERN,
  },
  {
    name: "last write: evidence",
    by: "worker",
    statement: /^read_evidence/,
    after: { statement: LAST_WRITE_PATTERN, deed: "answer-lost" },
  },
  { name: "external effect", by: "worker", statement: /ledger\.outside/ },
  { name: "row of a follow-up", by: "worker", statement: /^insert into ledger\.orders/ },
  {
    name: "follow-up enqueue",
    by: "worker",
    statement: /^with .*queue_jobs|^insert into .*queue_jobs/,
  },
  { name: "role switch", by: "worker", statement: SET_ROLE_PATTERN },
  { name: "guard", by: "worker", statement: COMMIT_GUARD_PATTERN },
  { name: "a later guard", by: "worker", statement: COMMIT_GUARD_PATTERN, nth: 3 },
  { name: "commit after its guard", by: "worker", statement: /^commit/, follows: SET_ROLE_PATTERN },
  { name: "lock a batch", by: "worker", statement: /^with batch as/ },
  { name: "complete a batch", by: "worker", statement: /^with completed as/ },
  { name: "commit", by: "worker", statement: /^commit/ },
  { name: "second commit", by: "worker", statement: /^commit/, nth: 2 },
  { name: "settle: complete", by: "worker", statement: /complete/, retention: "keep" },
  { name: "settle: complete with a result", by: "worker", statement: /complete.*_details/ },
  { name: "settle: retry, snooze or fail", by: "worker", statement: SETTLE_END_PATTERN },
  {
    name: "settle: a later retry, snooze or fail",
    by: "worker",
    statement: SETTLE_END_PATTERN,
    nth: 2,
  },
  {
    name: "read the steps for a follow-up",
    by: "worker",
    statement: /^read_follow_up_steps/,
    // A job that has run before may have steps.
    after: { statement: /_followed/, deed: "kill-before" },
  },
  { name: "settle: fail, with a follow-up", by: "worker", statement: /_followed/ },
  { name: "settle: delete", by: "worker", statement: /(^|_)remove/, retention: "delete" },
  {
    name: "settle: delete after commit",
    by: "worker",
    statement: /(^|_)discard/,
    retention: "delete",
  },
  { name: "settle: record keys", by: "worker", statement: /_keys/ },
  {
    name: "release of unacknowledged claims",
    by: "worker",
    statement: /^find_orphaned_leases$/,
    after: { statement: /^(claim|scan)/, deed: "answer-lost" },
  },
  {
    name: "status of a transaction",
    by: "worker",
    statement: /^find_pending_transaction/,
    after: { statement: /^commit/, deed: "answer-lost" },
  },
  {
    name: "status of a transaction pipelined with its guard",
    by: "worker",
    statement: /^find_pending_transaction/,
    after: { statement: COMMIT_GUARD_PATTERN, deed: "answer-lost" },
  },
  {
    name: "evidence of a commit",
    by: "worker",
    statement: /^read_evidence/,
    after: { statement: COMMIT_GUARD_PATTERN, deed: "answer-lost" },
  },
  ...STEP_POINTS,
  { name: "app begin", by: "producer", statement: /^begin/ },
  { name: "enqueue", by: "producer", statement: /^insert into .*queue_jobs/ },
  { name: "ordered enqueue", by: "producer", statement: /^with inserted/ },
  { name: "keyed enqueue", by: "producer", statement: /^with known/ },
  { name: "enqueueMany", by: "producer", statement: /^with (item|written) as/ },
  { name: "app row", by: "producer", statement: /^insert into ledger\.orders/ },
  { name: "app commit", by: "producer", statement: /^commit/ },
  { name: "a later app commit", by: "producer", statement: /^commit/, nth: 3 },
  ...JOURNAL_POINTS,
  ...OUTPUT_POINTS,
  {
    name: "check for cancels",
    by: "worker",
    statement: /^find_cancel_requests/,
    notification: CANCEL_REQUEST_PREFIX,
  },
  ...POSTGRES_JS_POINTS,
  {
    name: "prepared enqueue",
    by: "producer",
    statement: /^with known|^insert into .*queue_jobs/,
    isPrepared: true,
  },
  { name: "poll of idle queues", by: "worker", statement: /^poll$/ },
];
