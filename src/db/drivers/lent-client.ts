/** Lets SQL of ours travel with the statements that Drizzle sends over a client of node-postgres. */
import { monotonicMs } from "../../base/time.js";
import type { Row, Statement } from "../executor.js";
import { isAnswered, isMissingPrepared, OWN_REFUSAL, serverMessage } from "../sql-errors.js";
import { asArguments, plainText, type Sql } from "../statement.js";

/** The messages of the protocol, as node-postgres offers them to queries of others, such as a cursor. */
export interface Wire {
  parse?(message: { readonly text: string }): void;
  bind(message: object): void;
  describe(message: { readonly type: "P" }): void;
  execute(message: object): void;
  readonly stream?: { cork?(): void; uncork?(): void };
}

/** A client of node-postgres, as far as a transaction of Drizzle uses it. */
export interface Client {
  /** The number of the server's process, as it was told at login. A pooler makes one up. */
  readonly processID?: number | null;
  /** True while no query is under way. */
  readonly readyForQuery?: boolean;
  /** The native client has none. */
  readonly connection?: Wire;
  query(config: unknown, ...values: readonly unknown[]): Promise<unknown>;
}

/** A client of the app's pool, while one transaction of Drizzle has it. */
export interface LentClient {
  /** What Drizzle gets in place of the client. */
  readonly client: object;
  /** The first row that came back with BEGIN. Undefined if nothing went with it. */
  readonly opened: () => Promise<Row | undefined> | undefined;
  /** Has SQL go with COMMIT, before it. If it errors, nothing is committed. */
  readonly closeWith: (...statements: readonly Sql[]) => void;
  /**
   * Has SQL go ahead of the statement with this text. If it errors, so does that statement.
   *
   * @returns A function that gives its rows, once that statement is answered.
   */
  readonly sendAhead: (sql: Sql, ofText: string) => () => readonly Row[];
  /** Whether COMMIT came by here. */
  readonly hasClosed: () => boolean;
}

/**
 * Lends a client to a transaction of Drizzle, and lets SQL of ours travel with its BEGIN and its
 * COMMIT. Drizzle sends each of them alone, and to send and answer a statement costs both sides
 * more than most of what is in it.
 *
 * The client itself stays as it is: Drizzle gets a proxy, which nobody uses once the transaction
 * has ended.
 *
 * @param opening Gives the statements that go with BEGIN, when that is about to leave. Their
 * first row tells the number of the server's process as `backend`.
 */
export function lendClient(client: Client, opening: () => readonly Sql[]): LentClient {
  const queryPlans = KeptQueryPlans.begin(client);
  let isFirst = true;
  let opened: Promise<Row | undefined> | undefined;
  let closing: readonly Sql[] = [];
  let ahead: Ahead | undefined;
  let hasClosed = false;

  /** Without values, since a text with several statements may have none. */
  const send = (statements: readonly Sql[]): Promise<unknown> =>
    queryPlans.send(statements, (text) => client.query({ text }));

  const readOpened = (answer: unknown): Row | undefined => {
    const row = firstRow(answer);
    queryPlans.noteSession(Number(row?.["backend"]) === client.processID);
    return row;
  };

  const query = (config: unknown, ...values: readonly unknown[]): Promise<unknown> => {
    const text = String((config as { readonly text?: unknown } | undefined)?.text);
    const mayBegin = isFirst && /^begin\b/i.test(text);
    isFirst = false;
    if (mayBegin) {
      opened = send([text, ...opening()]).then(readOpened);
      return opened.catch((error: unknown) => {
        // The server's refusal is thrown later: if BEGIN throws, Drizzle 0.45 keeps the client for ever.
        if (!isAnswered(error)) throw error;
      });
    }
    if (text === ahead?.ofText) {
      const first = ahead;
      ahead = undefined;
      return queryAfter(client, first, config, values);
    }
    if (!/^commit\b/i.test(text)) return client.query(config, ...values);
    hasClosed = true;
    return closing.length === 0 ? client.query(config, ...values) : send([...closing, text]);
  };

  return {
    client: new Proxy(client, {
      get(target, key) {
        if (key === "query") return query;
        const value: unknown = Reflect.get(target, key, target);
        return typeof value === "function" ? value.bind(target) : value;
      },
    }),
    opened: () => opened,
    closeWith(...statements) {
      closing = statements;
    },
    sendAhead(sql, ofText) {
      const first: Ahead = { text: plainText(sql), ofText, rows: [] };
      ahead = first;
      return () => first.rows;
    },
    hasClosed: () => hasClosed,
  };
}

/** SQL that goes ahead of a statement. */
interface Ahead {
  readonly text: string;
  readonly ofText: string;
  rows: readonly Row[];
}

interface Result {
  readonly rows: readonly Row[];
}

/**
 * Runs a query after other SQL, in one round trip if the client is idle.
 *
 * A query with values cannot share its text. But the server answers nothing until that query ends
 * with Sync, and the client then gives one result for each statement.
 */
async function queryAfter(
  client: Client,
  first: Ahead,
  config: unknown,
  values: readonly unknown[],
): Promise<unknown> {
  const { connection: wire, readyForQuery } = client;
  const endsWithSync = Array.isArray(values[0]) && values[0].length > 0;
  if (wire?.parse === undefined || readyForQuery !== true || !endsWithSync) {
    first.rows = ((await client.query({ text: first.text })) as Result).rows;
    return client.query(config, ...values);
  }
  let answer: Promise<unknown>;
  wire.stream?.cork?.();
  try {
    wire.parse({ text: first.text });
    wire.bind({});
    wire.describe({ type: "P" });
    wire.execute({});
    answer = client.query(config, ...values);
  } finally {
    wire.stream?.uncork?.();
  }
  const [{ rows }, result] = (await answer) as readonly [Result, Result];
  first.rows = rows;
  return result;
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
class KeptQueryPlans {
  /** By their texts. */
  readonly #prepared = new Map<string, { readonly name: string; readonly periodEndsMs: number }>();
  #periodEndsMs = 0;
  #isAllowed: boolean | undefined;
  #isInUse = false;

  /** Gives the query plans of a client, on which a transaction is about to begin. */
  static begin(client: object): KeptQueryPlans {
    const queryPlans = queryPlansOfClients.get(client) ?? new KeptQueryPlans();
    queryPlansOfClients.set(client, queryPlans);
    const nowMs = monotonicMs();
    queryPlans.#isInUse = queryPlans.#isAllowed === true && nowMs < queryPlans.#periodEndsMs;
    if (!queryPlans.#isInUse) queryPlans.#periodEndsMs = nowMs + PERIOD_MS;
    return queryPlans;
  }

  /** Notes whether the client has a session of the server to itself. One "no" holds for good. */
  noteSession(isOwn: boolean): void {
    this.#isAllowed = isOwn && this.#isAllowed !== false;
  }

  /** Sends statements as one text, by `query`. */
  send<T>(all: readonly Sql[], query: (text: string) => Promise<T>): Promise<T> {
    if (!this.#isInUse) return query(all.map(plainText).join("; "));
    const texts: string[] = [];
    for (const sql of all) {
      if (typeof sql === "string") texts.push(sql);
      else texts.push(...this.#executing(sql));
    }
    return query(texts.join("; ")).catch((error: unknown) => {
      // A rollback undoes neither `prepare` nor `deallocate`, and only a refusal by the guard tells that they ran.
      const isInDoubt = texts.length > all.length && !serverMessage(error).includes(OWN_REFUSAL);
      if (isInDoubt || isMissingPrepared(error)) this.#isAllowed = false;
      throw error;
    });
  }

  /** The SQL that runs a statement by its query plan, and prepares it first if that is due. */
  #executing(statement: Statement): readonly string[] {
    const known = this.#prepared.get(statement.text);
    // Another copy of this library may use the same pool.
    const name = known?.name ?? `${statement.name}_${crypto.randomUUID().slice(0, 8)}`;
    const execute = `execute ${name}${asArguments(statement)}`;
    if (known?.periodEndsMs === this.#periodEndsMs) return [execute];
    this.#prepared.set(statement.text, { name, periodEndsMs: this.#periodEndsMs });
    const prepare = `prepare ${name} as ${statement.text}`;
    return known === undefined ? [prepare, execute] : [`deallocate ${name}`, prepare, execute];
  }
}

/**
 * Finds the first row in what a driver answers.
 *
 * Each driver has a shape of its own: a list of rows, or an object that has one. For several
 * statements in one text it is a list of these.
 */
export function firstRow(answer: unknown): Row | undefined {
  if (Array.isArray(answer)) {
    for (const part of answer) {
      const row = firstRow(part);
      if (row !== undefined) return row;
    }
    return undefined;
  }
  const { rows } = (answer ?? {}) as { readonly rows?: unknown };
  return Array.isArray(rows) ? firstRow(rows) : ((answer ?? undefined) as Row | undefined);
}
