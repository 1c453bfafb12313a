/** The driver for postgres.js. */
import { withDeadline } from "../../base/time.js";
import { QueueError } from "../../errors.js";
import type { Row, Statement } from "../executor.js";
import { labelSql } from "../statements/statement.js";
import type { Driver } from "./driver.js";
import { ProxyTrust } from "./proxy-trust.js";

const CLOSED_MESSAGE = "The connection was closed.";

/** The subset of a postgres.js instance that we use. */
export interface PostgresJs {
  readonly options: object;
  unsafe(
    text: string,
    values?: readonly unknown[],
    options?: { readonly prepare?: boolean },
  ): Promise<readonly Row[] & { readonly state?: { readonly pid?: number | null } | null }> & {
    simple?(): Promise<unknown>;
  };
  typed(value: unknown, oid: number): unknown;
  /** Sends queries with one Sync, so an error skips the rest. Added in version 4.1. */
  batch?(queries: readonly unknown[]): Promise<readonly (readonly Row[])[]>;
  end(options?: { readonly timeout?: number }): Promise<void>;
}

/**
 * Whether `client` is a real postgres.js instance.
 *
 * Other drivers imitate its methods but name their options differently. Given those options,
 * postgres.js would miss the TLS settings and connect unencrypted. So we require `ssl`, which
 * postgres.js options always contain.
 */
export function isPostgresJs(client: unknown): client is PostgresJs {
  if (typeof client !== "function") return false;
  return "unsafe" in client && "options" in client && "ssl" in Object(client.options);
}

/**
 * Imports postgres.js, because an existing instance cannot create another.
 *
 * The `try` block lets esbuild, webpack and Turbopack build apps that do not have postgres.js
 * installed. If it is installed, it is bundled.
 *
 * @throws {QueueError} `UNSUPPORTED_DRIVER` when the import fails.
 */
async function loadPostgresJs(): Promise<(options: object) => PostgresJs> {
  try {
    const { default: postgres } = await import("postgres");
    return postgres as unknown as (options: object) => PostgresJs;
  } catch (cause) {
    throw new QueueError(
      "UNSUPPORTED_DRIVER",
      'db uses postgres.js, but import("postgres") failed in drizzle-queue, which needs it to open its own connections. Install postgres next to drizzle-queue; if a bundler builds the app, bundle both packages or neither.',
      { cause },
    );
  }
}

/** The server infers a parameter of this type, and the driver does not wait to hear the result. */
const UNKNOWN_OID = 705;

/**
 * Without `batch`, combines only a statement without parameters. The driver's pipelining sends a
 * Sync after each query, so a failed BEGIN would skip nothing, and some poolers lose such queries.
 */
async function queryBetween(
  sql: PostgresJs,
  before: readonly string[],
  { text, values }: Statement,
  after: readonly string[],
): Promise<readonly Row[]> {
  if (values.length === 0) {
    const results = await sql.unsafe([...before, text, ...after].join("\n; "));
    // Commands that return no rows have no reliable place in the results.
    const rowSets = results.filter((result) => Object(result["columns"]).length > 0);
    const rows = rowSets[before.filter((command) => /\bselect /.test(command)).length];
    return Array.isArray(rows) ? rows : [];
  }
  if (sql.batch !== undefined) {
    const typed = values.map((value) => sql.typed(value?.toString() ?? null, UNKNOWN_OID));
    const queries = [...before, text, ...after].map((command, index) =>
      sql.unsafe(command, index === before.length ? typed : [], { prepare: false }),
    );
    return (await sql.batch(queries))[before.length] ?? [];
  }
  await sql.unsafe(before.join("; "));
  const rows = await sql.unsafe(text, values, { prepare: false });
  for (const command of after) await sql.unsafe(command);
  return rows;
}

/**
 * Opens connections with the options of the app's postgres.js instance, but outside of its pool.
 */
export function postgresJsDriver(app: PostgresJs, trust: ProxyTrust = new ProxyTrust()): Driver {
  trust.extendTo(app.options);
  return {
    kind: "postgres.js",
    hasDedicatedConnections: true,
    async connect({ applicationName, timeoutMs, onLost }) {
      const postgres = await loadPostgresJs();
      let isClosed = false;
      let onNotification = (_payload: string): void => {};
      const end = (timeoutSeconds: number): Promise<void> => {
        isClosed = true;
        // Version 3.4 reconnects for a queued statement even after `end()`, and never closes that
        // socket. A socket factory that throws prevents this.
        Reflect.set(sql.options, "socket", () => {
          throw new Error(CLOSED_MESSAGE);
        });
        return sql.end({ timeout: timeoutSeconds });
      };
      const destroy = (): void => {
        end(0).catch(() => undefined);
      };
      const { connection, ...options } = app.options as { readonly connection?: object };
      const sql = postgres({
        ...options,
        // postgres.js treats options that have a `shared` property as already parsed. Clear it to
        // have them parsed again, because the app may use a different major version.
        shared: undefined,
        connection: { ...connection, application_name: applicationName },
        max: 1,
        // Keep postgres.js from recycling the connection, since a new one would lack our session
        // settings.
        idle_timeout: 0,
        max_lifetime: null,
        connect_timeout: timeoutMs / 1000,
        // The app's timeouts, types, column transforms and logging must not apply to our
        // statements.
        query_timeout: 0,
        queue_timeout: 0,
        types: {},
        transform: { undefined: undefined, column: {}, value: {}, row: {} },
        debug: false,
        fetch_types: false,
        onnotice: () => {},
        // Avoid `sql.listen`, which opens an extra connection that we could not health-check.
        onnotify: (_channel: string, payload: string) => onNotification(payload),
        onclose: () => {
          if (isClosed) return;
          // Stop postgres.js from reconnecting without our session settings. Version 3.4 first
          // sends a Terminate message; if the network drops it, the socket stays open until TCP
          // times out.
          destroy();
          onLost(new Error(CLOSED_MESSAGE));
        },
      });
      let handshakePid: number | undefined;
      try {
        const result = await withDeadline(
          timeoutMs,
          "the first statement",
          sql.unsafe(labelSql("connect", "select 1")),
        );
        handshakePid = result.state?.pid ?? undefined;
      } catch (error) {
        // Destroy the client, or postgres.js would try to connect forever. It does not even pause
        // between tries if a proxy accepts connections and then closes them.
        destroy();
        throw error;
      }
      return {
        handshakePid,
        ...(Object(sql.options).prepare && { getProxyTrust: () => trust }),
        query: ({ text, values }, isNamed) => sql.unsafe(text, values, { prepare: isNamed }),
        runScript: async (text) => sql.unsafe(text),
        queryBetween: (before, statement, after) => queryBetween(sql, before, statement, after),
        async listen(channel, listener) {
          onNotification = listener;
          await sql.unsafe(labelSql("listen", `listen "${channel}"`));
        },
        end: () => end(1),
        destroy,
      };
    },
  };
}
