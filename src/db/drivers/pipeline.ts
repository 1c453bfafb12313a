/** Sends several parameterized statements in one round trip on node-postgres. */
import { withResolvers } from "../../base/with-resolvers.js";
import type { Row } from "../executor.js";
import type { Sql } from "../statements/statement.js";
import type { LastWrite } from "./last-write.js";
import type { PrepareProtocol, StatementCache } from "./statement-cache.js";

/** The wire protocol API that node-postgres exposes to custom query objects, such as cursors. */
export interface WireProtocol extends PrepareProtocol {
  bind(message: { readonly statement: string; readonly values: readonly (string | null)[] }): void;
  describe(message: { readonly type: "P" }): void;
  execute(message: object): void;
  sync(): void;
  readonly stream?: {
    cork?(): void;
    uncork?(): void;
    destroy(reason: Error): void;
  };
}

/** The subset of a node-postgres client that a transaction uses. */
export interface Client {
  /** The backend PID reported in the connection handshake. A pooler reports a fake PID. */
  readonly processID?: number | null;
  /** Missing on the pg-native client. */
  readonly connection?: Partial<WireProtocol>;
  /**
   * True if the client is in the driver's own pipeline mode, which does not accept custom query
   * objects.
   */
  readonly pipeline?: boolean;
  /** These are missing on some facades. */
  release?(error?: Error): void;
  end?(): Promise<void> | undefined;
  on?(event: "error", listener: () => void): void;
  off?(event: "error", listener: () => void): void;
  query(config: unknown, ...values: readonly unknown[]): Promise<unknown>;
}

/** Whether {@link sendPipeline} works on this client. */
export const supportsPipelining = (client: Client): boolean =>
  client.connection?.parse !== undefined && client.pipeline !== true;

/**
 * The rows of each statement that succeeded. If `error` is set, the next statement failed and the
 * rest were skipped.
 */
export interface PipelineResult {
  readonly rows: readonly (readonly Row[])[];
  readonly error: Error | undefined;
}

/**
 * Sends statements in one round trip and awaits all results. Booleans are parsed, and all other
 * values are returned as strings.
 *
 * @param write Goes first, unprepared, and takes its own answer. If it fails, the rest are skipped.
 */
export async function sendPipeline(
  client: Client,
  cache: StatementCache,
  statements: readonly Sql[],
  write?: LastWrite,
): Promise<PipelineResult> {
  const { promise, resolve } = withResolvers<PipelineResult>();
  await client.query(createPipeline(cache, statements, resolve, write));
  const result = await promise;
  if (result.error !== undefined && !write?.hasFailed) cache.recordError(result.error);
  return result;
}

interface Column {
  readonly name: string;
  readonly dataTypeID: number;
}

const BOOLEAN_OID = 16;

/** The result columns of our statements, so that the server describes each only once. */
const columnsBySql = new Map<string, readonly Column[]>();

const getText = (sql: Sql): string => (typeof sql === "string" ? sql : sql.text);

const encode = (value: unknown): string | null => value?.toString() ?? null;

/** Decodes a DataRow message. */
function readRow(columns: readonly Column[], fields: readonly (string | null)[]): Row {
  const row: Record<string, unknown> = {};
  for (const [index, { name, dataTypeID }] of columns.entries()) {
    const text = fields[index];
    row[name] = dataTypeID === BOOLEAN_OID && text !== null ? text === "t" : text;
  }
  return row;
}

/**
 * Creates a custom query object (a node-postgres "submittable"). After an error, the server skips
 * everything up to Sync.
 */
function createPipeline(
  cache: StatementCache,
  statements: readonly Sql[],
  resolve: (result: PipelineResult) => void,
  write: LastWrite | undefined,
) {
  const results: Row[][] = [];
  const texts = statements.map(getText);
  let rows: Row[] = [];
  const held = write?.query;
  let unanswered = write;
  return {
    /** Used only by tracers, which display the SQL. */
    text: texts.join("; "),
    /** The client and tracers wrap this callback to observe completion. */
    callback(error?: Error): void {
      unanswered?.fail(error);
      resolve({ rows: results, error: error ?? undefined });
    },
    submit(wire: WireProtocol): void {
      wire.stream?.cork?.();
      if (held !== undefined) {
        const statement = cache.parse(wire, held.config.text);
        wire.bind({ statement, values: held.values.map(encode) });
        wire.execute({});
      }
      for (const sql of statements) {
        const statement = cache.parse(wire, sql);
        const values = typeof sql === "string" ? [] : sql.values;
        wire.bind({ statement, values: values.map(encode) });
        if (typeof sql !== "string" && !columnsBySql.has(sql.text)) wire.describe({ type: "P" });
        wire.execute({});
      }
      wire.sync();
      wire.stream?.uncork?.();
    },
    handleRowDescription({ fields }: { readonly fields: readonly Column[] }): void {
      columnsBySql.set(texts[results.length] ?? "", fields);
    },
    handleDataRow({ fields }: { readonly fields: readonly (string | null)[] }): void {
      rows.push(readRow(columnsBySql.get(texts[results.length] ?? "") ?? [], fields));
    },
    handleCommandComplete({ text }: { readonly text: string }): void {
      if (unanswered === undefined) results.push(rows);
      else unanswered.complete(text);
      unanswered = undefined;
      rows = [];
    },
    handleError(error: Error): void {
      this.callback(error);
    },
    handleReadyForQuery(): void {
      this.callback();
    },
  };
}
