/**
 * Keeps a drain's main connection for its next call, on node-postgres (ADR 0029).
 *
 * Invariant: it is kept no longer than the app's pool keeps an idle connection, and it never keeps
 * the process alive. So whatever lets the pool close in time, such as `attachDatabasePool` or
 * `pool.end()`, does the same for this connection.
 */
import { cancelsIoAfterRequest } from "../../base/async-context.js";
import { awaitAtMost, timing, unrefTimer } from "../../base/time.js";
import {
  type ConnectOptions,
  closeConnection,
  type Driver,
  type DriverConnection,
} from "../drivers/driver.js";
import { isPgPool } from "../drivers/node-postgres.js";
import { labelSql } from "../statements/statement.js";
import { watchPoolEnd } from "./pool-end.js";
import { applicationNameOf, configureIfDirect } from "./session.js";

const MAIN = applicationNameOf("main");
const MAX_IDLE_MS = 10_000;
/** Bounds the plans that a session collects, and how long it ignores a new password or address. */
const MAX_AGE_MS = 300_000;

/** The subset of a node-postgres pool that we use. */
interface Pool {
  readonly totalCount: number;
  readonly ending: boolean;
  readonly options: { readonly idleTimeoutMillis?: number; readonly maxLifetimeSeconds?: number };
  on(event: "remove", listener: () => void): unknown;
  off(event: "remove", listener: () => void): unknown;
}

/** A main connection, and what it carries from one worker to the next. */
interface Reusable {
  readonly connection: DriverConnection;
  /** On the wall clock, because a platform may freeze the monotonic one between calls. */
  readonly openedAtMs: number;
  /** Tells its current user that it was lost. */
  onLost: (error: Error) => void;
  /** Undefined until it is first kept. */
  isDirect?: boolean | undefined;
}

interface Kept {
  readonly reusable: Reusable;
  readonly expiresAtMs: number;
  /** Whether the connection has answered since the latest call began. */
  isAlive: Promise<boolean>;
  /** Stops keeping it, and leaves it open. */
  readonly release: () => void;
}

export interface ConnectionKeeper {
  /** Opens connections like the app's driver, but reuses the kept one. */
  readonly driver: Driver;
  /**
   * Call this when a call begins. A claim must never be the first to find the connection silent,
   * since it would wait ten seconds. The answer arrives while the drain checks for due work.
   */
  ping(): void;
}

/** A pool has at most one, because an app may create a drain in each request. */
const poolsWithKeptConnection = new WeakSet<object>();

/** @param maxCallMs How long the connection may be idle during a call. */
export function createConnectionKeeper(
  driver: Driver,
  client: unknown,
  maxCallMs: number,
): ConnectionKeeper {
  if (!isPgPool(client) || cancelsIoAfterRequest()) return { driver, ping() {} };
  const pool = client as unknown as Pool;
  const idleMs = Math.min(pool.options.idleTimeoutMillis || Infinity, MAX_IDLE_MS);
  const maxAgeMs = Math.min((pool.options.maxLifetimeSeconds || Infinity) * 1_000, MAX_AGE_MS);
  const isPoolClosed = (): boolean => pool.ending || pool.totalCount === 0;
  let kept: Kept | undefined;

  const close = (): void => {
    if (kept === undefined) return;
    void closeConnection(kept.reusable.connection, timing.keptConnectionMs);
    kept.release();
  };
  const closeWithPool = (): void => void (isPoolClosed() && close());

  const keep = async (reusable: Reusable): Promise<boolean> => {
    const { connection, openedAtMs } = reusable;
    const expiresAtMs = Math.min(Date.now() + idleMs, openedAtMs + maxAgeMs);
    const mayKeep = (): boolean =>
      !poolsWithKeptConnection.has(pool) && !isPoolClosed() && Date.now() < expiresAtMs;
    if (connection.setKeepsProcessAlive === undefined || !mayKeep()) return false;
    // If the process freezes, no timer runs, so the server has to end a direct session by itself.
    reusable.isDirect ??= await awaitAtMost(
      timing.keptConnectionMs,
      configureIfDirect(connection, MAIN, idleMs + maxCallMs).catch(() => undefined),
    );
    if (reusable.isDirect === undefined || !mayKeep()) return false;
    const timer = unrefTimer(setTimeout(close, expiresAtMs - Date.now()));
    // The pool emits "remove" only after `end` has resolved, when the process may be frozen.
    const unwatchEnd = watchPoolEnd(pool, driver, close);
    const release = (): void => {
      kept = undefined;
      unwatchEnd();
      reusable.onLost = () => {};
      poolsWithKeptConnection.delete(pool);
      pool.off("remove", closeWithPool);
      clearTimeout(timer);
    };
    kept = { reusable, expiresAtMs, isAlive: Promise.resolve(true), release };
    reusable.onLost = release;
    poolsWithKeptConnection.add(pool);
    pool.on("remove", closeWithPool);
    connection.setKeepsProcessAlive(false);
    return true;
  };

  const take = async (): Promise<Reusable | undefined> => {
    const isAlive = kept && (await awaitAtMost(timing.keptConnectionMs, kept.isAlive));
    // It may have been lost or closed meanwhile.
    if (kept === undefined) return undefined;
    const { reusable, release } = kept;
    release();
    if (isAlive) reusable.connection.setKeepsProcessAlive?.(true);
    else reusable.connection.destroy();
    return isAlive ? reusable : undefined;
  };

  const open = async (options: ConnectOptions): Promise<Reusable> => {
    const user = { onLost: options.onLost };
    const connection = await driver.connect({ ...options, onLost: (error) => user.onLost(error) });
    return Object.assign(user, { connection, openedAtMs: Date.now() });
  };

  const connect = async (options: ConnectOptions): Promise<DriverConnection> => {
    if (options.applicationName !== MAIN) return driver.connect(options);
    const reusable = (await take()) ?? (await open(options));
    reusable.onLost = options.onLost;
    return { ...reusable.connection, isConfigured: reusable.isDirect, keep: () => keep(reusable) };
  };

  return {
    driver: { ...driver, connect },
    ping() {
      if (kept === undefined || Date.now() >= kept.expiresAtMs) return close();
      kept.isAlive = kept.reusable.connection.runScript(labelSql("ping", "")).then(
        () => true,
        () => false,
      );
    },
  };
}
