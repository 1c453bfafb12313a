/** Sends several statements with their values in one round trip of node-postgres, and keeps their query plans. */
import { monotonicMs } from "../../base/time.js";
import type { Row } from "../executor.js";
import { isMissingPrepared } from "../sql-errors.js";
import { preparedName, type Sql } from "../statement.js";

/** The messages of the protocol, as node-postgres offers them to queries of others, such as a cursor. */
export interface Wire {
  close(message: { readonly type: "S"; readonly name: string }): void;
  parse(message: { readonly name: string; readonly text: string }): void;
  bind(message: { readonly statement: string; readonly values: readonly (string | null)[] }): void;
  describe(message: { readonly type: "P" }): void;
  execute(message: object): void;
  sync(): void;
  readonly stream?: { cork?(): void; uncork?(): void; destroy(reason: Error): void };
}

/** A client of node-postgres, as far as a transaction uses it. */
export interface Client {
  /** The number of the server's process, as it was told at login. A pooler makes one up. */
  readonly processID?: number | null;
  /** The native client has none. */
  readonly connection?: Partial<Wire>;
  /** True if the client sends queries without waiting for answers. Then it takes no queries of others. */
  readonly pipeline?: boolean;
  query(config: unknown, ...values: readonly unknown[]): Promise<unknown>;
}

/** Tells whether {@link sendPipeline} works on a client. */
export const takesPipelines = (client: Client): boolean =>
  client.connection?.parse !== undefined && client.pipeline !== true;

/** The rows of each statement that has succeeded. If there is an error, the next one has failed, and the rest was skipped. */
export interface PipelineAnswer {
  readonly rows: readonly (readonly Row[])[];
  readonly error: Error | undefined;
}

/** Sends statements, and waits for the answers to all of them. Booleans are read as such, and all else as texts. */
export async function sendPipeline(
  client: Client,
  queryPlans: KeptQueryPlans,
  statements: readonly Sql[],
): Promise<PipelineAnswer> {
  const answer = await new Promise<PipelineAnswer>((resolve) => {
    const sent = client.query(createPipeline(queryPlans, statements, resolve));
    // The client answers through the pipeline. An app's wrapper around its `query` may reject instead.
    Promise.resolve(sent).catch((error: Error) => resolve({ rows: [], error }));
  });
  if (answer.error !== undefined) queryPlans.noteError(answer.error);
  return answer;
}

interface Column {
  readonly name: string;
  readonly dataTypeID: number;
}

const BOOLEAN_TYPE = 16;

/**
 * Creates a query of our own, in the form that a client takes. The server skips all that follows an error, up to Sync.
 *
 * It is a plain object, since a tracer may send a copy of it, which would lack the methods of a class.
 */
function createPipeline(
  queryPlans: KeptQueryPlans,
  statements: readonly Sql[],
  resolve: (answer: PipelineAnswer) => void,
) {
  const answered: Row[][] = [];
  let columns: readonly Column[] = [];
  let rows: Row[] = [];
  return {
    /** For tracers, which show it. */
    text: statements.map((sql) => (typeof sql === "string" ? sql : sql.text)).join("; "),
    /** The client and tracers replace it, to learn of the end. */
    callback: (error?: Error): void => resolve({ rows: answered, error: error ?? undefined }),
    submit(wire: Wire): void {
      wire.stream?.cork?.();
      for (const sql of statements) {
        const statement = queryPlans.parse(wire, sql);
        const values = typeof sql === "string" ? [] : sql.values;
        wire.bind({ statement, values: values.map((value) => value?.toString() ?? null) });
        if (typeof sql !== "string") wire.describe({ type: "P" });
        wire.execute({});
      }
      wire.sync();
      wire.stream?.uncork?.();
    },
    handleRowDescription({ fields }: { readonly fields: readonly Column[] }): void {
      columns = fields;
    },
    handleDataRow({ fields }: { readonly fields: readonly (string | null)[] }): void {
      const row: Record<string, unknown> = {};
      for (const [index, { name, dataTypeID }] of columns.entries()) {
        const text = fields[index];
        row[name] = dataTypeID === BOOLEAN_TYPE && text !== null ? text === "t" : text;
      }
      rows.push(row);
    },
    handleCommandComplete(): void {
      answered.push(rows);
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

/**
 * How long a query plan is used, in milliseconds. One that was made for a nearly empty table reads all of it, and the
 * server would keep it while the table grows. The planner's settings are the app's, so we cannot forbid it.
 */
const PERIOD_MS = 3_000;

const queryPlansOfClients = new WeakMap<object, KeptQueryPlans>();

/**
 * The statements that we have prepared in one session of the app's pool. Planning is more than half of what the guard
 * of a commit costs (ADR 0016).
 *
 * Nothing is prepared behind a pooler. The first transaction of each period prepares nothing either, so only busy
 * sessions keep query plans.
 */
export class KeptQueryPlans {
  /** The names of the statements, by their texts. */
  readonly #names = new Map<string, string>();
  /** The names that were prepared in this period. */
  readonly #prepared = new Set<string>();
  #periodEndsMs = 0;
  #isAllowed: boolean | undefined;
  #isInUse = false;

  /** Gives the query plans of a client, on which a transaction is about to begin. */
  static begin(client: object): KeptQueryPlans {
    const queryPlans = queryPlansOfClients.get(client) ?? new KeptQueryPlans();
    queryPlansOfClients.set(client, queryPlans);
    const nowMs = monotonicMs();
    queryPlans.#isInUse = queryPlans.#isAllowed === true && nowMs < queryPlans.#periodEndsMs;
    if (!queryPlans.#isInUse) {
      queryPlans.#periodEndsMs = nowMs + PERIOD_MS;
      queryPlans.#prepared.clear();
    }
    return queryPlans;
  }

  /** Notes whether the client has a session of the server to itself. One "no" holds for good. */
  noteSession(isOwn: boolean): void {
    this.#isAllowed = isOwn && this.#isAllowed !== false;
  }

  /** After an error all statements are prepared anew, since the server may have skipped some. */
  noteError(error: Error): void {
    this.#prepared.clear();
    if (isMissingPrepared(error)) this.#isAllowed = false;
  }

  /** Has the server parse SQL unless it keeps that, and gives the name to bind. */
  parse(wire: Wire, sql: Sql): string {
    if (typeof sql === "string" || !this.#isInUse) {
      wire.parse({ name: "", text: typeof sql === "string" ? sql : sql.text });
      return "";
    }
    const { text } = sql;
    // Another copy of this library may use the same pool.
    const name =
      this.#names.get(text) ?? preparedName(`${sql.name}_${crypto.randomUUID().slice(0, 8)}`);
    if (this.#prepared.has(name)) return name;
    this.#names.set(text, name);
    this.#prepared.add(name);
    // To close a statement that is not there is no error.
    wire.close({ type: "S", name });
    wire.parse({ name, text });
    return name;
  }
}
