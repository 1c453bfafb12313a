/** The driver for `drizzle-orm/postgres`, the client that drizzle-orm 1.0 brings along (ADR 0056). */
import type { Row, Statement, Value } from "../executor.js";
import { preparedName } from "../statement.js";
import type { ConnectOptions, Driver, DriverConnection } from "./driver.js";
import { countOf, type Stream } from "./node-postgres.js";

interface Socket extends Stream {
  on(event: "error" | "close", listener: (error: Error) => void): unknown;
  setKeepAlive?(isOn: boolean, initialDelayMs: number): unknown;
}

/** The parts of a connection that are used. `socket` and `onMessage` are private, so a later version may lack them. */
export interface DrizzleConnection {
  readonly state: string;
  readonly backendKey: { readonly pid: number } | null;
  readonly stats: { readonly inflight: number };
  readonly socket?: Socket | null;
  /** Gets each message of the server: its type, and where in `bytes` its body is. */
  onMessage?: (type: number, bytes: Buffer, start: number, end: number) => void;
  query(text: string, values?: readonly Value[], options?: object): Promise<{ rows: Row[] }>;
  end(): Promise<void>;
}

/** The parts of a pool that are used. */
export interface DrizzlePool {
  /** Its options, with those of the connection string. */
  readonly cfg: {
    readonly socket?: unknown;
    readonly transport?: { readonly cancel?: unknown };
  };
  readonly idleCount: number;
  acquire(): Promise<DrizzleConnection>;
  release(connection: DrizzleConnection): void;
}

/** The client marks the prototype of its pools with this symbol. */
const POOL = Symbol.for("@drizzle/postgres:Pool");

/** Tells whether this is a pool of `drizzle-orm/postgres` whose options can be read. */
export const isDrizzlePool = (client: unknown): client is DrizzlePool =>
  POOL in Object(client) && typeof (client as Partial<DrizzlePool>).cfg === "object";

/**
 * Tells whether a pool is that of `drizzle-orm/postgres/pglite`, which can have no second connection. It has a
 * `socket` to connect, beside a `transport` that cannot even cancel.
 */
export const isOnPGlite = ({ cfg }: DrizzlePool): boolean =>
  cfg.socket !== undefined && cfg.transport !== undefined && cfg.transport.cancel === undefined;

/** The client's own class of a pool. A subclass of the app may take other arguments. */
const classOf = (pool: object): (new (options: object) => DrizzlePool) =>
  Object.hasOwn(pool, POOL)
    ? (pool.constructor as new (
        options: object,
      ) => DrizzlePool)
    : classOf(Object.getPrototypeOf(pool));

/** Opens connections with the options of the app's pool. Each is the only one of a pool that is made for it. */
export function drizzlePostgresDriver(app: DrizzlePool): Driver {
  const Pool = classOf(app);
  return {
    kind: "drizzle-postgres",
    hasOwnConnections: true,
    async connect(options) {
      const pool = new Pool({
        ...app.cfg,
        applicationName: options.applicationName,
        connectTimeout: options.timeoutMs,
        // Otherwise the pool would try again by itself, and keep the process alive.
        reconnect: false,
        pipeline: true,
        // The app's time limits, decoders and plugins are meant for its own statements.
        statementTimeout: undefined,
        idleInTransactionSessionTimeout: undefined,
        types: undefined,
        textValues: false,
        int8: "string",
        plugins: undefined,
      });
      return wrap(await pool.acquire(), options);
    },
  };
}

function wrap(connection: DrizzleConnection, { onLost }: ConnectOptions): DriverConnection {
  const { socket } = connection;
  let isOver = false;
  let onNotification = (_payload: string): void => {};
  const lose = (error: Error): void => {
    if (isOver) return;
    isOver = true;
    onLost(error);
  };
  const send = (text: string, values?: readonly Value[], name?: string): Promise<Row[]> =>
    connection.query(text, values, { name, mode: "object" }).then(
      ({ rows }) => rows,
      (error: Error) => {
        if (connection.state === "closed") lose(error);
        throw error;
      },
    );
  socket?.on("error", lose);
  socket?.on("close", () => lose(new Error("The server ended the connection.")));
  // Networks forget a connection that is silent for some minutes, as that of a resting worker is.
  socket?.setKeepAlive?.(true, 60_000);
  hearNotifications(connection, (payload) => onNotification(payload));
  return {
    toldPid: connection.backendKey?.pid,
    query: ({ name, text, values }, isNamed) =>
      send(text, values, isNamed ? preparedName(name) : undefined),
    async script(sql) {
      // The client takes one statement in a text. No script of ours has a semicolon within a statement.
      const [first = "", ...others] = sql.split(";").filter((text) => text.trim() !== "");
      // The first goes alone: a pooler would give the session to somebody else if that is a BEGIN which errors.
      await send(first);
      await Promise.all(others.map((text) => send(text)));
    },
    async listen(channel, listener) {
      onNotification = listener;
      await send(`listen "${channel}"`);
    },
    ...countOf(() => socket ?? undefined),
    end() {
      isOver = true;
      return connection.end();
    },
    destroy() {
      isOver = true;
      drop(connection);
    },
  };
}

/** The type of the server's message NotificationResponse. */
const NOTIFICATION = "A".charCodeAt(0);

/**
 * Reads the notifications of a connection, which the client drops. If a later version of the client has no
 * `onMessage`, nothing is heard, and the worker finds new jobs by polling.
 */
function hearNotifications(connection: DrizzleConnection, hear: (payload: string) => void): void {
  const { onMessage } = connection;
  if (onMessage === undefined) return;
  connection.onMessage = (type, bytes, start, end) => {
    if (type !== NOTIFICATION) return onMessage.call(connection, type, bytes, start, end);
    // Four bytes name the sender. Channel and payload follow, and each ends in a zero.
    hear(bytes.toString("utf8", bytes.indexOf(0, start + 4) + 1, end - 1));
  };
}

/** Drops a connection at once. Its waiting statements reject, and no pool lends it again. */
export function drop(connection: DrizzleConnection): void {
  // It never rejects.
  void connection.end();
  connection.socket?.destroy();
}

/** Sends a statement over a connection of the app's pool, which may turn out to be dead. */
export function sendOverDrizzlePool(pool: DrizzlePool, { text, values }: Statement) {
  let held: DrizzleConnection | undefined;
  const ask = async (): Promise<readonly Row[]> => {
    const connection = await pool.acquire();
    held = connection;
    try {
      return (await connection.query(text, values, { mode: "object" })).rows;
    } finally {
      held = undefined;
      pool.release(connection);
    }
  };
  const discardIfIdle = (connection: DrizzleConnection): void => {
    // The pool also calls a connection idle that carries the app's statements outside of transactions.
    if (connection.stats.inflight === 0) drop(connection);
    pool.release(connection);
  };
  return {
    answer: ask(),
    discardConnections(): void {
      if (held !== undefined) drop(held);
      for (let left = pool.idleCount; left > 0; left -= 1)
        pool.acquire().then(discardIfIdle, () => undefined);
    },
  };
}
