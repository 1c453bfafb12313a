import type { ContextRunner } from "../base/async-context.js";
import { eventError } from "../base/event-error.js";
import type { Emit } from "../base/events.js";
import { awaitAtMost } from "../base/time.js";
import type { Connection } from "../db/connections/connection.js";
import { createDedicatedConnections } from "../db/connections/dedicated-connections.js";
import { getClient } from "../db/destination.js";
import type { Driver } from "../db/drivers/driver.js";
import { watchPoolDisconnects } from "../db/drivers/node-postgres.js";
import type { PgDatabase } from "../db/executor.js";

/** A worker's dedicated connections, and error reporting for their statements. */
export type WorkerConnections = ReturnType<typeof createWorkerConnections>;

export interface WorkerConnectionsOptions {
  readonly db: PgDatabase;
  readonly driver: Driver;
  readonly throughPooler: boolean | undefined;
  readonly shortestLeaseMs: number;
  /** Called when a read-only server accepts writes again. */
  readonly onWritable: () => void;
  readonly onConnectionError: (error: unknown) => void;
  /** In idle mode the database may shut down, so lost connections are not reported. */
  readonly isInIdleMode: () => boolean;
  readonly inContext: ContextRunner;
  readonly emit: Emit;
}

/** Creates a worker's dedicated database connections. Each is opened on first use. */
export function createWorkerConnections(options: WorkerConnectionsOptions) {
  const { db, driver, isInIdleMode, emit } = options;
  const dedicated = createDedicatedConnections(options);
  const { main, listen, renewal, readOnlyMonitor } = dedicated;
  // LISTEN does not work through a pooler, so the `listen` connection is never opened there.
  /** Whether statements may use the `listen` connection while `main` is busy. */
  const hasSecondConnection = driver.hasDedicatedConnections && options.throughPooler !== true;
  const unwatchAppPool = watchPoolDisconnects(getClient(db), (error) => {
    if (!isInIdleMode()) emit?.({ type: "connection.lost", role: "app", error: eventError(error) });
  });
  return {
    ...dedicated,
    renewal: withFallback(renewal, main, options.shortestLeaseMs / 10),
    hasSecondConnection,
    connectionFor: (kind: StatementKind): Connection =>
      chooseConnection(kind, main, hasSecondConnection ? listen : undefined),
    canWrite: (): boolean => main.isConnected() && !readOnlyMonitor.isReadOnly(),
    /** Emits `statement.errored`. */
    reportError(statement: string, thrown: unknown, retryInMs: number = 0): void {
      const error = eventError(thrown);
      // A read-only server is reported once, rather than for every rejected write.
      if (readOnlyMonitor.isReadOnly() && error.code === "25006") return;
      emit?.({ type: "statement.errored", statement, error, retryInMs: Math.round(retryInMs) });
    },
    /**
     * Closes all connections. Pass `listenClosed` if `listen` is already being closed elsewhere.
     */
    async close(
      timeoutMs: number,
      listenClosed: Promise<void> = listen.close(timeoutMs),
    ): Promise<void> {
      await Promise.all([main.close(timeoutMs), renewal.close(timeoutMs), listenClosed]);
      unwatchAppPool();
    },
  };
}

/**
 * Also sends a statement on `fallback` if `connection` cannot be opened within `waitMs`. A server
 * without free slots still serves its open connections. The statement may run twice.
 */
const withFallback = (
  connection: Connection,
  fallback: Connection,
  waitMs: number,
): Connection => ({
  ...connection,
  async run(statement) {
    if (connection.isConnected()) return connection.run(statement);
    const own = connection.run(statement);
    await awaitAtMost(waitMs, Promise.allSettled([own]));
    if (connection.isConnected() || !fallback.isConnected()) return own;
    return Promise.any([own, fallback.run(statement)]).catch(() => own);
  },
});

/**
 * Determines which connection a statement uses.
 *
 * - `short`: claiming or settling jobs.
 * - `background`: work that prefers `listen` but does not wait for it. Also the claim that follows
 *   a notification, because the backend that just sent the notification is already awake.
 * - `slow`: a statement that can take half a second behind an old snapshot, such as a full scan or
 *   unblocking ordering keys.
 */
export type StatementKind = "short" | "background" | "slow";

/**
 * Invariant: a claim or settle never queues behind a statement that is known to be slow. Slow
 * statements use the `listen` connection, and others use it only while it is free.
 *
 * @param listen Undefined if all these statements share one connection, as behind a pooler.
 */
export function chooseConnection<T extends Pick<Connection, "isConnected" | "isOpenAndIdle">>(
  kind: StatementKind,
  main: T,
  listen: T | undefined,
): T {
  if (listen === undefined) return main;
  if (kind === "slow") return listen.isConnected() ? listen : main;
  if (kind === "background") return listen.isOpenAndIdle() ? listen : main;
  const isMainBusy = main.isConnected() && !main.isOpenAndIdle();
  return isMainBusy && listen.isOpenAndIdle() ? listen : main;
}
