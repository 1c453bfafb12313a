/** The driver for node-postgres, and for the pools that are built on it. */
import { createOneAtATime } from "../../base/one-at-a-time.js";
import type { Statement } from "../executor.js";
import { preparedName } from "../statement.js";
import type { ConnectOptions, Driver, DriverConnection } from "./driver.js";

/** A socket. A WebSocket in its place does not count its bytes. */
export interface Stream {
  readonly bytesRead?: number;
  readonly bytesWritten?: number;
  readonly writableLength?: number;
  destroy(): void;
}

/**
 * The parts of node-postgres' Client that are used. The clients of neon-serverless and vercel have
 * them too.
 */
interface PgClient {
  connect(): Promise<unknown>;
  end(): Promise<void>;
  query(query: string | object): Promise<{ readonly rows: readonly Record<string, unknown>[] }>;
  on(event: string, listener: (argument: never) => void): unknown;
  /** Made from the connection string, the options and the environment. */
  readonly connectionParameters?: object;
  readonly connection?: { readonly stream?: Stream };
  readonly processID?: number | null;
  readonly readyForQuery?: boolean;
  once(event: "drain", listener: () => void): unknown;
}

/** The parts of a Pool that are used to make clients like its own. */
export interface PgPool {
  readonly options: {
    readonly password?: unknown;
    readonly onConnect?: (client: PgClient) => unknown;
  };
  emit?(event: "connect", client: PgClient): unknown;
  readonly Client: new (options: object) => PgClient;
}

/** Tells whether this is a Pool of node-postgres, or of a driver that is made like it. */
export function isPgPool(client: unknown): client is PgPool {
  const pool = client as Partial<PgPool> | null | undefined;
  return typeof pool?.Client === "function" && typeof pool.options === "object";
}

/** Opens connections with the options of the app's pool, but outside of that pool. */
export function nodePostgresDriver(pool: PgPool): Driver {
  return {
    kind: "node-postgres",
    hasOwnConnections: true,
    async connect(options) {
      // The app's time limits are meant for its own statements.
      const own = {
        application_name: options.applicationName,
        query_timeout: 0,
        statement_timeout: 0,
      };
      const client = new pool.Client({
        ...pool.options,
        ...own,
        // The pool makes its password non-enumerable, so the spread above leaves it out.
        password: pool.options.password,
        keepAlive: true,
        // Networks forget a connection that is silent for some minutes, as that of a resting worker
        // is. postgres.js waits as long by default.
        keepAliveInitialDelayMillis: 60_000,
        connectionTimeoutMillis: options.timeoutMs,
        // The app's type parsers are meant for its own rows.
        types: undefined,
        binary: false,
      });
      // The connection string overrides the options above, so they are set again.
      Object.assign(client.connectionParameters ?? {}, own);
      const connection = wrap(client, options);
      await client.connect();
      return {
        ...connection,
        toldPid: client.processID ?? undefined,
        setUpAsApp: () => setUp(client, pool),
      };
    },
  };
}

/** Runs what the app does with each new client of its pool, in the pool's order. */
async function setUp(client: PgClient, pool: PgPool): Promise<void> {
  await pool.options.onConnect?.(client);
  pool.emit?.("connect", client);
  // A listener is not awaited, but the queries that it has sent are.
  if (client.readyForQuery === false)
    await new Promise<void>((resolve) => void client.once("drain", resolve));
}

function wrap(client: PgClient, { onLost }: ConnectOptions): DriverConnection {
  let isOver = false;
  let onNotification = (_payload: string): void => {};
  // node-postgres deprecates its own queue of waiting queries, so only one is sent at a time.
  const oneAtATime = createOneAtATime();
  const lose = (error: Error | undefined): void => {
    if (isOver) return;
    isOver = true;
    onLost(error ?? new Error("The server ended the connection."));
  };
  // Without a listener, the error of an idle connection would end the process.
  client.on("error", lose);
  client.on("end", () => lose(undefined));
  client.on("notification", ({ payload }: { readonly payload?: string }) =>
    onNotification(payload ?? ""),
  );
  return {
    async query({ name, text, values }: Statement, isNamed) {
      const query = isNamed ? { name: preparedName(name), text, values } : { text, values };
      const result = await oneAtATime(() => client.query(query));
      return result.rows;
    },
    async script(sql) {
      await oneAtATime(() => client.query(sql));
    },
    async listen(channel, listener) {
      // Replaces an earlier listener. If the session had lost its LISTEN, a second listener would
      // report everything twice.
      onNotification = listener;
      await oneAtATime(() => client.query(`listen "${channel}"`));
    },
    // With TLS the socket is replaced while connecting.
    ...countOf(() => client.connection?.stream),
    async end() {
      isOver = true;
      await client.end();
    },
    destroy() {
      isOver = true;
      client.connection?.stream?.destroy();
    },
  };
}

/** Counts the bytes of a socket, if it knows them. */
export function countOf(
  socket: () => Stream | undefined,
): Pick<DriverConnection, "transferredBytes"> {
  if (socket()?.bytesRead === undefined) return {};
  return {
    transferredBytes() {
      const { bytesRead = 0, bytesWritten = 0, writableLength = 0 } = socket() ?? {};
      // `bytesWritten` includes bytes that still wait in this process.
      return bytesRead + bytesWritten - writableLength;
    },
  };
}

/** The part of node-postgres' event emitters that is used. */
interface Emitter {
  on(event: string, listener: (argument: never, client: never) => void): unknown;
}

/** Gives a client back to its pool. It throws when it is called twice. */
type Release = (error?: Error) => void;

/** The parts of a pool's client that are used. */
interface PooledClient extends Emitter {
  release?: Release;
}

type Watcher = (error: unknown) => void;

/** The watchers of each pool. A pool gets our listeners once, and keeps them. */
const watchersOf = new WeakMap<object, Set<Watcher>>();

/**
 * Keeps the process alive when one of the app pool's connections is lost.
 *
 * node-postgres reports such a loss as an "error" event, even while the connection is used by a
 * transaction. Node ends a process that has no listener for it. Whoever awaits a query on the
 * connection still gets an error.
 *
 * This also gives a lost connection back to the pool if it is checked out. Drizzle forgets to do
 * that when its `begin` errors, and then `commit` would wait for a free connection for ever. If the
 * owner gives the connection back as well, nothing happens.
 *
 * @returns A function that removes the watcher. The process stays protected.
 */
export function watchAppPool(client: unknown, onLost: Watcher): () => void {
  if (!isPgPool(client)) return () => {};
  let watchers = watchersOf.get(client);
  if (watchers === undefined) {
    watchers = new Set();
    watchersOf.set(client, watchers);
    protect(client as unknown as Emitter, watchers);
  }
  watchers.add(onLost);
  return () => watchers.delete(onLost);
}

function protect(pool: Emitter, watchers: ReadonlySet<Watcher>): void {
  const known = new WeakSet<object>();
  const lost = new WeakSet<object>();
  /** How to give back each client that is checked out, in case it is lost. */
  const returns = new WeakMap<object, () => void>();
  const tell = (error: unknown, client: object): void => {
    // One loss may be reported twice: by the server's last message, and by the end of the stream.
    if (lost.has(client)) return;
    lost.add(client);
    for (const watcher of watchers) watcher(error);
  };
  pool.on("error", tell);
  pool.on("acquire", (client: PooledClient) => {
    replaceNextRelease(client, (release) => {
      let isReturned = false;
      returns.set(client, () => {
        isReturned = true;
        release(new Error("The server ended the connection."));
      });
      return (error) => {
        if (isReturned) return;
        returns.delete(client);
        release(error);
      };
    });
    if (known.has(client)) return;
    known.add(client);
    client.on("error", (error: unknown) => tell(error, client));
    client.on("end", () => returns.get(client)?.());
  });
}

/**
 * Replaces the `release` function that the pool is about to set on a client.
 *
 * The pool emits "acquire", sets `release`, and then gives the same function to a callback. Only
 * this next assignment is changed: what the app sets later stays as it is.
 */
function replaceNextRelease(client: PooledClient, replace: (release: Release) => Release): void {
  const { release: earlier } = client;
  const define = (property: PropertyDescriptor): void =>
    void Object.defineProperty(client, "release", {
      configurable: true,
      enumerable: true,
      ...property,
    });
  define({
    get: () => earlier,
    set: (release: Release) => define({ value: replace(release), writable: true }),
  });
}
