import type { InContext } from "../context/capture-context.js";
import type { PgDatabase } from "../drizzle/transaction.js";
import type { QueueEvent } from "../instrumentation/instrumentation.js";
import type { QueueWork } from "../instrumentation/listener.js";
import type { Driver } from "../postgres/drivers/driver.js";
import type { ErrorClasses } from "../registry/error-classes.js";
import type { JobMap } from "../registry/job-definition.js";
import type { MessageMap } from "../registry/messages.js";
import type { QueueLimits } from "../registry/queue-limits.js";
import type { TableNames } from "../tables/table-names.js";
import type { CheckedHandlers } from "./attempt/check-handlers.js";
import type { CheckedSettings } from "./worker-options.js";

/** What a worker is made of, checked and complete. */
export interface RunOptions {
  readonly workerId: string;
  readonly tables: TableNames;
  readonly jobs: JobMap;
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
