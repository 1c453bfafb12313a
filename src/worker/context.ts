import type { InContext } from "../context/capture-context.js";
import type { PgDatabase } from "../drizzle/transaction.js";
import type { QueueEvent } from "../instrumentation/instrumentation.js";
import type { QueueWork } from "../instrumentation/listener.js";
import type { Connection } from "../postgres/connection.js";
import type { Driver } from "../postgres/drivers/driver.js";
import type { ClaimRequest } from "../queries/claim/claim-request.js";
import type { ClaimAnswer, ClaimedJob } from "../queries/claim/claimed-row.js";
import type { ErrorClasses } from "../registry/error-classes.js";
import type { JobMap } from "../registry/job-definition.js";
import type { MessageMap } from "../registry/messages.js";
import type { QueueLimits } from "../registry/queue-limits.js";
import type { TableNames } from "../tables/table-names.js";
import type { CheckedHandlers } from "./attempt/check-handlers.js";
import type { Outcome } from "./attempt/outcome.js";
import type { Work } from "./choose-connection.js";
import type { Duties } from "./duties.js";
import type { HeldJob } from "./hold/held-job.js";
import type { WorkerConnections } from "./worker-connections.js";
import type { CheckedSettings } from "./worker-options.js";

/** What the app has said about a worker, checked and complete. */
export interface WorkerSetup {
  readonly workerId: string;
  readonly tables: TableNames;
  readonly jobs: JobMap;
  /** The names of the jobs that the worker serves, earlier names included. */
  readonly names: readonly string[];
  readonly settings: CheckedSettings;
  readonly limits: QueueLimits;
  readonly messages: MessageMap;
  readonly maxResultBytes: number;
  readonly maxStepBytes: number;
  readonly errorClasses: ErrorClasses;
  readonly handlers: CheckedHandlers;
  readonly db: PgDatabase;
  readonly driver: Driver;
  /** Whether there are no workers of another version, as in a test. */
  readonly isAlone: boolean;
  /** When its drain aborts the handlers, on the local clock. A further call moves that. `Infinity` without a drain. */
  readonly drainEndsAtMs: () => number;
  readonly emit: ((event: QueueEvent) => void) | undefined;
  readonly follow: ((work: QueueWork) => void) | undefined;
  /** Enters the worker's async context. Needed wherever a handler, a request or a socket calls into the worker. */
  readonly inContext: InContext;
  /** Whether somebody hears of the ordinary steps of each job. */
  readonly hearsSteps: boolean;
}

/** What the parts of a running worker share. `createRun` makes it first, and gives it to every part. */
export interface WorkerContext extends WorkerSetup {
  readonly connections: WorkerConnections;
  /** Chooses the connection for a statement. */
  readonly over: (work: Work) => Connection;
  /** Tells of a statement that errored, unless the worker stops. */
  readonly report: (statement: string, error: unknown, retryInMs?: number) => void;
  readonly duties: Duties;
  readonly claims: ClaimRequests;
}

/** What any part of a worker may ask of the claim loop. */
export interface ClaimRequests {
  /** Looks at once for jobs that no notification has named. */
  poll(): void;
  /** Looks at once for jobs that may lie anywhere before the scan positions. */
  scanFully(): void;
  /** A job is due at `dueMs`, and a claim under way may not see it. */
  expect(dueMs: number): void;
}

/** A claim that the server has answered. */
export interface AnsweredClaim {
  readonly request: ClaimRequest;
  readonly answer: ClaimAnswer;
  readonly sentAtMs: number;
}

/**
 * How a feature takes part in a worker. Each feature has one function that makes this from the `WorkerContext`, and
 * adds its duties there. `createRun` lists these functions by hand.
 */
export interface WorkerFeature {
  /** Runs after the check of the database and before the first claim. An error is reported, and the worker starts all the same. */
  beforeStart?(): Promise<void>;
  /** Adds to a claim that is about to leave. */
  beforeClaim?(request: ClaimRequest): ClaimRequest;
  /** Hears of a claim when its jobs are held. The handlers of `held` have not been called yet. */
  afterClaim?(claim: AnsweredClaim, held: readonly HeldJob[]): void;
  /**
   * Hears of each claimed job that leaves the worker, in whatever way.
   *
   * @param held Undefined if the worker has never held the job.
   */
  afterEnd?(job: ClaimedJob, end: Outcome["kind"], held?: HeldJob): void;
}
