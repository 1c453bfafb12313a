/** The adapter interface that each benchmarked queue library implements. */
export interface Contender {
  /** Creates the library's tables. */
  install(): Promise<void>;
  /** Bulk-enqueues jobs, numbered starting at `from` (default 0). */
  seed(count: number, from?: number): Promise<void>;
  /** Enqueues one job in its own transaction, or the library's closest equivalent. */
  enqueue?(number: number): Promise<void>;
  /** Enqueues one job in a transaction that stays open for `openMs`. */
  enqueueLate?(number: number, openMs: number): Promise<void>;
  /** Makes `count` calls of one of the `ENQUEUE_KINDS`, each after the last. */
  enqueueKind?(kind: string, count: number): Promise<void>;
  /** Starts the worker. */
  start(handler: (number: number) => Promise<void> | void): Promise<void>;
  /** Runs the due jobs without a resident worker, and returns when each handler started. */
  runDue?(jobs: number, handlerMs: number): Promise<readonly number[]>;
  /** Whether any job is still queued or running. */
  isUnfinished(): Promise<boolean>;
  stop(): Promise<void>;
}

export interface ContenderOptions {
  readonly url: string;
  readonly concurrency: number;
  /** Library-specific settings other than concurrency. */
  readonly settings: Readonly<Record<string, unknown>>;
}

/** A queue library with specific settings. Each entry is one row of a result table. */
export interface BenchEntry {
  readonly name: string;
  /** The adapter module, relative to this folder. */
  readonly module: string;
  /** Entries of the same family share a template database. */
  readonly family: string;
  readonly settings: Readonly<Record<string, unknown>>;
  readonly database: "postgresql" | "redis";
  /** Set if a full drain would take minutes. The drain is then cut off after a few seconds. */
  readonly isSlow?: boolean;
  /** The library's guarantees, for the report's comparison table. */
  readonly semantics?: Guarantees;
}

export interface Guarantees {
  /** Whether, and how, a worker that lost its job is prevented from completing it. */
  readonly fenced: string;
  readonly doneRows: "kept" | "deleted";
  readonly recovery: string;
  readonly enqueueInCallersTransaction: string;
  readonly typedPayload: string;
}
