/** The driver for `drizzle-orm/postgres`, the client bundled with drizzle-orm 1.0 (ADR 0056). */
import type { Row, Statement, Value } from "../executor.js";
import { labelSql, preparedName } from "../statements/statement.js";
import type { ConnectOptions, Driver, DriverConnection } from "./driver.js";
import { createByteCounter, type Stream } from "./node-postgres.js";

interface Socket extends Stream {
  on(event: "error" | "close", listener: (error: Error) => void): unknown;
  setKeepAlive?(isOn: boolean, initialDelayMs: number): unknown;
}

/**
 * The subset of a connection that we use. `socket` and `onMessage` are private, so a later version
 * may lack them.
 */
export interface DrizzleConnection {
  readonly state: string;
  readonly backendKey: { readonly pid: number } | null;
  readonly stats: { readonly inflight: number };
  readonly socket?: Socket | null;
  /**
   * Receives each protocol message from the server: its type, and the range of its body in `bytes`.
   */
  onMessage?: (type: number, bytes: Buffer, start: number, end: number) => void;
  query(text: string, values?: readonly Value[], options?: object): Promise<{ rows: Row[] }>;
  end(): Promise<void>;
}

/** The subset of a `drizzle-orm/postgres` pool that we use. */
export interface DrizzlePool {
  /** The pool's options, including those parsed from the connection string. */
  readonly cfg: { readonly socket?: unknown; readonly transport?: { readonly cancel?: unknown } };
  readonly idleCount: number;
  /** Implements `transaction`, and calls `this.acquire`. */
  readonly withTx: unknown;
  transaction(options: object, callback: (client: object) => unknown): Promise<unknown>;
  acquire(): Promise<DrizzleConnection>;
  release(connection: DrizzleConnection): void;
}

/** The client marks the prototype of its pools with this symbol. */
const POOL_BRAND = Symbol.for("@drizzle/postgres:Pool");

/** Whether `client` is a `drizzle-orm/postgres` pool with readable options. */
export const isDrizzlePool = (client: unknown): client is DrizzlePool =>
  POOL_BRAND in Object(client) && typeof (client as Partial<DrizzlePool>).cfg === "object";

/**
 * Detects a `drizzle-orm/postgres/pglite` pool, which cannot open a second connection. Such a pool
 * has a custom `socket`, and a `transport` without `cancel`.
 */
export const isOnPGlite = ({ cfg }: DrizzlePool): boolean =>
  cfg.socket !== undefined && cfg.transport !== undefined && cfg.transport.cancel === undefined;

/**
 * After one refused login, this driver's pool stores the error in its private `broken` and never
 * connects again. Does nothing on other drivers.
 */
export function forgetRefusedLogin(client: unknown): void {
  if (isDrizzlePool(client) && "broken" in client) client.broken = null;
}

type PoolClass = new (options: object) => DrizzlePool;

/**
 * Returns the driver's base pool class, because an app's subclass may take different constructor
 * arguments.
 */
const getPoolClass = (pool: object): PoolClass =>
  Object.hasOwn(pool, POOL_BRAND)
    ? (pool.constructor as PoolClass)
    : getPoolClass(Object.getPrototypeOf(pool));

/** Opens connections with the options of the app's pool. Each connection gets a private pool. */
export function drizzlePostgresDriver(app: DrizzlePool): Driver {
  const Pool = getPoolClass(app);
  return {
    kind: "drizzle-postgres",
    hasDedicatedConnections: true,
    async connect(options) {
      const pool = new Pool({
        ...app.cfg,
        applicationName: options.applicationName,
        connectTimeout: options.timeoutMs,
        // Automatic reconnection would keep the process alive after the connection is lost.
        reconnect: false,
        pipeline: true,
        // The app's timeouts, decoders and plugins must not apply to our statements.
        statementTimeout: undefined,
        idleInTransactionSessionTimeout: undefined,
        types: undefined,
        textValues: false,
        int8: "string",
        plugins: undefined,
      });
      return toDriverConnection(await pool.acquire(), options);
    },
  };
}

function toDriverConnection(
  connection: DrizzleConnection,
  { onLost }: ConnectOptions,
): DriverConnection {
  const { socket } = connection;
  let isClosed = false;
  let onNotification = (_payload: string): void => {};
  const handleDisconnect = (error: Error): void => {
    if (isClosed) return;
    isClosed = true;
    onLost(error);
  };
  const send = (text: string, values?: readonly Value[], name?: string): Promise<Row[]> =>
    connection.query(text, values, { name, mode: "object" }).then(
      ({ rows }) => rows,
      (error: Error) => {
        if (connection.state === "closed") handleDisconnect(error);
        throw error;
      },
    );
  socket?.on("error", handleDisconnect);
  socket?.on("close", () => handleDisconnect(new Error("The server ended the connection.")));
  // Send TCP keepalives, because NATs and firewalls drop connections that are silent for a few
  // minutes, as an idle worker's can be.
  socket?.setKeepAlive?.(true, 60_000);
  interceptNotifications(connection, (payload) => onNotification(payload));
  return {
    handshakePid: connection.backendKey?.pid,
    query: ({ name, text, values }, isNamed) =>
      send(text, values, isNamed ? preparedName(name) : undefined),
    async runScript(sql) {
      // The client accepts one statement per query. Splitting is safe, because none of our
      // statements contains a semicolon.
      const [first = "", ...others] = sql.split(";").filter((text) => text.trim() !== "");
      // The first statement may be BEGIN, so wait for it to succeed. Without an open transaction,
      // the remaining statements would run on a session that a pooler shares with other clients.
      await send(first);
      const [label = ""] = /^\/\*.*?\*\//.exec(first) ?? [];
      await Promise.all(others.map((text) => send(`${label} ${text.trim()}`)));
    },
    async listen(channel, listener) {
      onNotification = listener;
      await send(labelSql("listen", `listen "${channel}"`));
    },
    ...createByteCounter(() => socket ?? undefined),
    end() {
      isClosed = true;
      return connection.end();
    },
    destroy() {
      isClosed = true;
      destroyConnection(connection);
    },
  };
}

type PayloadListener = (payload: string) => void;

/** The type byte of the NotificationResponse protocol message. */
const NOTIFICATION_RESPONSE = "A".charCodeAt(0);

/**
 * Intercepts notifications, which the client would discard. If a later client version has no
 * `onMessage`, the worker receives none and finds new jobs by polling.
 */
function interceptNotifications(connection: DrizzleConnection, listener: PayloadListener): void {
  const { onMessage } = connection;
  if (onMessage === undefined) return;
  connection.onMessage = (type, bytes, start, end) => {
    if (type !== NOTIFICATION_RESPONSE) return onMessage.call(connection, type, bytes, start, end);
    // The body is the sender's 4-byte PID, then the channel and the payload as NUL-terminated
    // strings.
    listener(bytes.toString("utf8", bytes.indexOf(0, start + 4) + 1, end - 1));
  };
}

/**
 * Destroys a connection immediately. Its pending statements reject, and the pool does not reuse it.
 */
export function destroyConnection(connection: DrizzleConnection): void {
  // `end` never rejects.
  void connection.end();
  connection.socket?.destroy();
}

/** Sends a statement over a connection of the app's pool, which may turn out to be dead. */
export function sendOverDrizzlePool(pool: DrizzlePool, { text, values }: Statement) {
  let acquired: DrizzleConnection | undefined;
  const runQuery = async (): Promise<readonly Row[]> => {
    const connection = await pool.acquire();
    acquired = connection;
    try {
      return (await connection.query(text, values, { mode: "object" })).rows;
    } finally {
      acquired = undefined;
      pool.release(connection);
    }
  };
  const discardIfIdle = (connection: DrizzleConnection): void => {
    // Keep a connection with statements in flight. The pool counts it as idle even while it runs
    // the app's non-transactional statements.
    if (connection.stats.inflight === 0) destroyConnection(connection);
    pool.release(connection);
  };
  return {
    response: runQuery(),
    discardConnections(): void {
      if (acquired !== undefined) destroyConnection(acquired);
      for (let left = pool.idleCount; left > 0; left -= 1)
        pool.acquire().then(discardIfIdle, () => undefined);
    },
  };
}
