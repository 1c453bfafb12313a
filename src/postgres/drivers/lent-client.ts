import type { Row } from "../../drizzle/executor.js";
import { isAnswered } from "../../drizzle/sql-errors.js";
import type { Sql } from "../../queries/without-parameters.js";
import { firstRow } from "./first-row.js";
import { KeptPlans } from "./kept-plans.js";

/** A client of node-postgres, as far as a transaction of Drizzle uses it. */
export interface Client {
  /** The number of the server's process, as it was told at login. A pooler makes one up. */
  readonly processID?: number | null;
  query(config: unknown, ...values: readonly unknown[]): Promise<unknown>;
}

/** A client of the app's pool, while one transaction of Drizzle has it. */
export interface LentClient {
  /** What Drizzle gets in place of the client. */
  readonly client: object;
  /** The first row that came back with BEGIN. Undefined if nothing went with it. */
  readonly opened: () => Promise<Row | undefined> | undefined;
  /** Has SQL go with COMMIT, before it. If it errors, nothing is committed. */
  readonly closeWith: (sql: Sql) => void;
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
  const plans = KeptPlans.begin(client);
  let isFirst = true;
  let opened: Promise<Row | undefined> | undefined;
  let closing: Sql | undefined;
  let hasClosed = false;

  /** Without values, since a text with several statements may have none. */
  const send = (statements: readonly Sql[]): Promise<unknown> =>
    plans.send(statements, (text) => client.query({ text }));

  const readOpened = (answer: unknown): Row | undefined => {
    const row = firstRow(answer);
    plans.noteSession(Number(row?.["backend"]) === client.processID);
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
    if (!/^commit\b/i.test(text)) return client.query(config, ...values);
    hasClosed = true;
    return closing === undefined ? client.query(config, ...values) : send([closing, text]);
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
    closeWith(sql) {
      closing = sql;
    },
    hasClosed: () => hasClosed,
  };
}
