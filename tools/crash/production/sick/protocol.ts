import type { AppConfig } from "../app/config.js";

/** The slots of each worker, and the connections that its pool has open when a fault begins. */
export const SLOTS = 3;

/** Appears in the query that `commit` sends once it has locked the account. */
export const QUERY_UNDER_LOCK = "insert into public.app_effects";

export interface WorkerConfig extends Pick<AppConfig, "name" | "driver" | "route" | "url"> {
  /** Also names the one account that all jobs of the queue update. */
  readonly queue: string;
  readonly leaseMs: number;
}

export interface WorkerStatus {
  readonly isReady: boolean;
  readonly startedHandlers: number;
  /** The `pool.*` and `transaction.*` events so far. */
  readonly events: readonly string[];
  /** Whether `health()` has ever been unready, with a problem, after the first handler started. */
  readonly hasReportedProblem: boolean;
}

export type Command =
  | { readonly kind: "start" | "stop" | "fill pool" | "status" }
  | { readonly kind: "enqueue"; readonly count: number; readonly workMs: number };

export interface Request {
  readonly id: number;
  readonly config: WorkerConfig;
  readonly command: Command;
}

export interface Reply {
  readonly id: number;
  readonly status: WorkerStatus;
}
