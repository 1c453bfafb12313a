import type { TenantLimit } from "../plan/rates.js";
import type { JobKind } from "../plan/workload.js";

/** A producer's log of one enqueue: an entry before sending it, and another with the result. */
export type AckEntry =
  | { readonly what: "intent"; readonly no: number; readonly who: string }
  | {
      readonly what: "acked";
      readonly no: number;
      readonly who: string;
      readonly jobId: number;
      readonly created: boolean;
    }
  /** Rolled back on purpose, so the job must not exist. */
  | { readonly what: "rolled-back"; readonly no: number; readonly who: string }
  /** The enqueue threw, possibly after its COMMIT had succeeded. */
  | {
      readonly what: "unknown";
      readonly no: number;
      readonly who: string;
      readonly code: string;
    };

/** An entry in a worker process's log. */
export type AttemptEntry =
  /** The process has installed its SIGTERM handler. */
  | { readonly what: "ready"; readonly who: string }
  | {
      readonly what: "start";
      readonly who: string;
      readonly jobId: number;
      readonly no: number;
      readonly kind: JobKind;
      readonly attempt: number;
      readonly version: number;
      readonly atMs: number;
    }
  | {
      readonly what: "end";
      readonly who: string;
      readonly jobId: number;
      readonly no: number;
      readonly version: number;
      /**
       * `good` on success, `left out` if omitted from a batch commit, else the error's code or
       * name.
       */
      readonly how: string;
      readonly atMs: number;
    }
  /** The handler received a different payload than was enqueued. */
  | { readonly what: "mismatch"; readonly who: string; readonly no: number }
  /** A step's function started. `key` is the idempotency key that it received. */
  | {
      readonly what: "step";
      readonly who: string;
      readonly jobId: number;
      readonly round: number;
      readonly version: number;
      readonly name: string;
      readonly key: string | undefined;
      /** The step's attempt number, if the step has retry options. */
      readonly attempt: number | undefined;
    }
  /** A value that a step returned to the handler, or the handler's own result. */
  | {
      readonly what: "known";
      readonly who: string;
      readonly jobId: number;
      readonly round: number;
      readonly version: number;
      readonly name: string;
      readonly value: unknown;
    }
  /** An instrumentation event. High-frequency events are not logged. */
  | { readonly what: "event"; readonly who: string; readonly event: object }
  | IdleUsageEntry;

/** The memory and handles of an idle worker process after garbage collection. */
export interface IdleUsageEntry {
  readonly what: "rest";
  readonly who: string;
  /** Total attempts started by the process. */
  readonly starts: number;
  readonly heapBytes: number;
  /** Heap size before the worker was created, also after garbage collection. */
  readonly firstHeapBytes: number;
  /** Counts of active handles by type, such as timers and sockets. */
  readonly resources: Readonly<Record<string, number>>;
  /** Counts of live objects by class. */
  readonly objects: Readonly<Record<string, number>>;
}

/** A process lifecycle event. */
export type FleetEntry =
  | { readonly what: "spawn"; readonly who: string; readonly isOld: boolean; readonly atMs: number }
  | {
      readonly what: "signal";
      readonly who: string;
      readonly signal: string;
      readonly atMs: number;
    }
  | {
      readonly what: "exit";
      readonly who: string;
      readonly code: number | null;
      readonly signal: string | null;
      /** The reason for the exit. Null if the harness did not expect it. */
      readonly because: "kill" | "term" | "finished" | null;
      /** Time from the first SIGTERM or SIGKILL to the exit. */
      readonly tookMs: number | null;
      readonly atMs: number;
    };

/** One change to a row of the jobs table, recorded by the audit trigger. */
export interface AuditEntry {
  readonly seq: number;
  /** Epoch milliseconds on the server's clock. */
  readonly atMs: number;
  readonly statementMs: number;
  readonly xid: string;
  readonly who: string;
  readonly app: string;
  readonly op: "INSERT" | "UPDATE" | "DELETE";
  readonly jobId: number;
  readonly no: number;
  readonly name: string;
  readonly old: AuditedRow | null;
  readonly new: AuditedRow | null;
  /** The job has recorded a step, or was enqueued by a step. */
  readonly hasSteps: boolean;
  /** The job is in a queue with per-key limits. */
  readonly hasLine: boolean;
  /** This change converted the row from the 0.2.0 format. */
  readonly isConverted: boolean;
  /** The statement was `write_progress`. */
  readonly writesProgress: boolean;
}

/** The job columns that the invariants depend on. */
export interface AuditedRow {
  readonly status: string;
  readonly version: number;
  readonly attempts: number;
  readonly maxAttempts: number;
  readonly queue: string;
  readonly priority: number;
  readonly dueMs: number;
  readonly leaseMs: number | null;
  readonly lockedBy: string | null;
  readonly expired: number;
  /** Cancellation has been requested. */
  readonly isUnwanted: boolean;
  /** The job is waiting for an earlier job of its ordering key. */
  readonly isBlocked: boolean;
  readonly limitKey: string | null;
  /** Number of `step.restart()` calls so far, read from the payload. */
  readonly round: number;
}

/** A claim from the rate-limited queue, with the limits visible in its snapshot. */
export interface RateLimitedClaim {
  readonly seq: number;
  readonly jobId: number;
  readonly version: number;
  readonly limitKey: string;
  readonly statementMs: number;
  /** The latest limit override for the job's limit key. */
  readonly limit: TenantLimit | null;
  /** When the latest throttle on the job's limit key or queue expires. */
  readonly heldUntilMs: number | null;
}

/** A child job's outcome as its parent received it. */
export interface ChildEntry {
  readonly id: number;
  readonly status: "done" | "failed" | "cancelled" | "deleted";
  /** The random token in the child's result. */
  readonly dice: string | null;
}

/** The insert or completion of a step row, with the job's state at that moment. */
export interface StepEntry {
  readonly jobId: number;
  readonly round: number;
  readonly kind: string;
  readonly name: string;
  readonly isEnded: boolean;
  readonly value: unknown;
  readonly who: string;
  readonly xid: string;
  readonly statementMs: number;
  readonly version: number;
  readonly status: string;
  readonly leaseMs: number;
}

/** An output or log row, with the job's state when the row was written. */
export interface OutputEntry {
  readonly jobId: number;
  readonly version: number;
  readonly who: string;
  /** The chunks replace all output from this index on. Null if the row has only log lines. */
  readonly from: number | null;
  readonly chunks: readonly string[] | null;
  readonly jobVersion: number | null;
  readonly status: string | null;
}

/** A row written inside `step.commit()`. */
export interface StepEffectEntry {
  readonly jobId: number;
  readonly round: number;
  readonly name: string;
  readonly version: number;
  readonly who: string;
  readonly xid: string;
}

/** A handler's side effect, written inside or outside the job's transaction. */
export interface EffectEntry {
  readonly no: number;
  readonly jobId: number;
  readonly attempt: number;
  readonly version: number;
  readonly who: string;
  readonly xid: string;
}

/** An application row written in the same transaction as an enqueue. */
export interface AppRow {
  readonly no: number;
  readonly jobId: number;
}

/** A job's row at the end of the run. */
export interface JobRow {
  readonly jobId: number;
  readonly no: number;
  readonly name: string;
  readonly status: string;
  readonly lastError: string | null;
  /** The row is in the format of 0.2.0. */
  readonly isOld: boolean;
}

/** Other database state at the end of the run. */
export interface FinalState {
  readonly accounts: { readonly a: number; readonly b: number };
  readonly keys: readonly { readonly name: string; readonly key: string; readonly jobId: number }[];
  /** The rows of the queue's journal table, and the transactions that wrote them. */
  readonly journal: readonly {
    readonly jobId: number;
    readonly name: string;
    readonly attempts: number;
    readonly xid: string;
  }[];
  /** Sessions still open after all processes stopped. */
  readonly sessions: readonly string[];
  readonly workers: number;
  /** PostgreSQL's version. */
  readonly server: string;
}

/**
 * The ids of the jobs that were unfinished at the rollback (`open`), and of those that the
 * previous release then failed to finish (`left`).
 */
export interface Rollback {
  readonly open: readonly number[];
  readonly left: readonly number[];
}
