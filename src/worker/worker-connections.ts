import type { InContext } from "../context/capture-context.js";
import type { PgDatabase } from "../drizzle/transaction.js";
import { eventError } from "../instrumentation/event-error.js";
import type { QueueEvent } from "../instrumentation/instrumentation.js";
import type { Connection } from "../postgres/connection.js";
import { watchAppPool } from "../postgres/drivers/app-pool.js";
import type { Driver } from "../postgres/drivers/driver.js";
import { createOwnConnections, type OwnConnections } from "../postgres/own-connections.js";
import { chooseConnection, type Work } from "./choose-connection.js";

/** A worker's connections, and who hears of what goes wrong there. */
export interface WorkerConnections extends OwnConnections {
  /** Whether claims and other statements may go over `listen`, while `main` is at work. */
  readonly hasTwo: boolean;
  /** The connection for a statement. */
  over(work: Work): Connection;
  /** Whether writes get through to the server, as far as is known. */
  canWrite(): boolean;
  /** Tells of a statement that errored. */
  report(statement: string, error: unknown, retryInMs?: number): void;
  /** Ends them; `listenClosed` resolves when somebody else has ended `listen`. */
  close(timeoutMs: number, listenClosed?: Promise<void>): Promise<void>;
}

export interface WorkerConnectionsOptions {
  readonly db: PgDatabase;
  readonly driver: Driver;
  readonly throughPooler: boolean | undefined;
  readonly shortestLeaseMs: number;
  /** The server takes writes again. */
  readonly onWritable: () => void;
  /** Whether the worker rests: then a connection may be lost, and nobody is told. */
  readonly isResting: () => boolean;
  readonly inContext: InContext;
  readonly emit: ((event: QueueEvent) => void) | undefined;
}

/** Creates them; each is made at its first use. */
export function createWorkerConnections(options: WorkerConnectionsOptions): WorkerConnections {
  const { db, driver, isResting, emit } = options;
  const own = createOwnConnections(options);
  const { main, listen, renewal, access } = own;
  // Behind a pooler nobody listens on it.
  const hasTwo = driver.hasOwnConnections && options.throughPooler !== true;
  const unwatchAppPool = watchAppPool((db as { readonly $client?: unknown }).$client, (error) => {
    if (!isResting()) emit?.({ type: "connection.lost", role: "app", error: eventError(error) });
  });
  return {
    ...own,
    hasTwo,
    over: (work) => chooseConnection(work, main, hasTwo ? listen : undefined),
    canWrite: () => main.isConnected() && !access.isReadOnly(),
    report(statement, thrown, retryInMs = 0) {
      const error = eventError(thrown);
      // One event tells of a read-only server, not each statement that it would refuse.
      if (access.isReadOnly() && error.code === "25006") return;
      emit?.({ type: "statement.errored", statement, error, retryInMs: Math.round(retryInMs) });
    },
    async close(timeoutMs, listenClosed = listen.close(timeoutMs)) {
      await Promise.all([main.close(timeoutMs), renewal.close(timeoutMs), listenClosed]);
      unwatchAppPool();
    },
  };
}
