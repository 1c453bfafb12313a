/**
 * Stands between Drizzle and a node-postgres client for one transaction (ADR 0065).
 *
 * Invariant: COMMIT is sent only when Drizzle sends it, nothing overtakes a held write, and the
 * client never returns to its pool inside a transaction.
 */
import { monotonicMs, timing, withDeadline } from "../../base/time.js";
import { withResolvers } from "../../base/with-resolvers.js";
import { DrizzleQueryError } from "../errors/query-error.js";
import { abortedTransactionError, isServerError } from "../errors/sql-errors.js";
import { toLoggableError } from "../errors/statement-error.js";
import type { Executor, Row, Statement } from "../executor.js";
import { missingGrantsHint } from "../grants/missing-grants.js";
import type { Sql } from "../statements/statement.js";
import { getPlainCommand, LastWrite } from "./last-write.js";
import { parseRollback } from "./parse-rollback.js";
import { type Client, type PipelineResult, sendPipeline } from "./pipeline.js";
import { StatementCache } from "./statement-cache.js";
import { hasOriginalMethod, withMethods } from "./wrappers.js";

/**
 * Delays statements until Drizzle's next query, and returns the rows of each. If that query is
 * COMMIT, they share its round trip. If one of them fails, nothing is committed.
 */
export type RunBeforeCommit = (statements: readonly Statement[]) => Promise<PipelineResult["rows"]>;

/** Sends the query that Drizzle passed, or another in its place. */
type Send = (query?: unknown) => Promise<unknown>;

const BEGIN = "begin isolation level read committed";
const PLAIN_BEGIN = /^begin( isolation level (repeatable read|serializable))?$/;
/** The longest delay that a timer accepts. */
const NO_TIMEOUT_MS = 2 ** 31 - 1;

/** Read at startup, so that a test with fake timers does not hang. */
const { setImmediate } = globalThis;

export class TransactionClient implements Executor {
  /** What Drizzle receives instead of the client. */
  readonly proxy: Client;
  /** The first row of the statements sent with BEGIN. Undefined if BEGIN was not pipelined. */
  beginRow: Promise<Row | undefined> | undefined;
  /** Whether the server has acknowledged a pipelined COMMIT. */
  hasCommitted = false;
  /** Set if the work has thrown, so that a wrapper that catches its error cannot commit. */
  hasFailed = false;
  /** Set once a pipeline has been sent. */
  cache: StatementCache | undefined;
  readonly #client: Client;
  readonly #opening: (() => readonly Sql[]) | undefined;
  #last: Promise<unknown> | undefined;
  #inFlight = 0;
  #isRolledBack = false;
  #sendDelayed: ((...more: string[]) => Promise<PipelineResult>) | undefined;
  /** Set while Drizzle starts the query, and then until anything is sent. */
  #write: LastWrite | undefined;
  #destroyReason: Error | undefined;

  /**
   * @param opening Returns the statements to pipeline with BEGIN. If omitted, nothing is
   * pipelined.
   */
  constructor(client: Client, opening?: () => readonly Sql[]) {
    this.#client = client;
    this.#opening = opening;
    this.proxy = withMethods(client, {
      query: (config: unknown, ...values: unknown[]) => this.#query(config, values),
      release: (error?: Error) => client.release?.(error ?? this.#destroyReason),
    });
  }

  get isBusy(): boolean {
    return this.#inFlight > 0;
  }

  /** Runs one of our statements with a cached plan. Requires a pipelined BEGIN. */
  async run(statement: Statement): Promise<readonly Row[]> {
    return (await this.#send([statement])).rows[0] ?? [];
  }

  readonly runBeforeCommit: RunBeforeCommit = async (statements) => {
    const { promise, resolve } = withResolvers<PipelineResult>();
    this.#sendDelayed = (...more) => {
      this.#sendDelayed = undefined;
      resolve(this.#send(statements, more));
      return promise;
    };
    return (await promise).rows;
  };

  /** Not with `query_timeout`, after which the app expects a rollback. */
  readonly holdWrite = (query: unknown): unknown => {
    const { connectionParameters, constructor } = Object(this.#client);
    const command = getPlainCommand(query);
    if (!command || !constructor.Query || connectionParameters?.query_timeout) return query;
    // A query log that patches this method would miss the write.
    if (!hasOriginalMethod(Object.create(constructor.Query.prototype), "submit")) return query;
    return this.#hold(query as PromiseLike<unknown>, new LastWrite(constructor.Query, command));
  };

  /**
   * A helper that the callback has not awaited may still send queries, which belong in the
   * transaction. So the write starts when `await` would start it, and goes alone if the connection
   * is used in the same turn of the event loop.
   */
  async #hold(query: PromiseLike<unknown>, write: LastWrite): Promise<unknown> {
    await Promise.resolve();
    if (!this.isBusy) this.#write = write;
    try {
      write.result = Promise.resolve(query.then((result) => result));
    } finally {
      if (write.query === undefined) this.#write = undefined;
    }
    write.result.catch(() => undefined);
    if (this.#write === write) await new Promise(setImmediate);
    return this.#write === write ? write : write.result;
  }

  #takeWrite(): LastWrite | undefined {
    const write = this.#write;
    this.#write = undefined;
    return write;
  }

  /** Sends the statements of `runBeforeCommit`, if they are still waiting. */
  flush(): void {
    void this.#sendDelayed?.();
  }

  /** Closes the connection, which rejects its pending queries and ends the transaction. */
  destroy(reason: Error): void {
    this.#destroyReason ??= reason;
    this.#client.connection?.stream?.destroy(reason);
    // The socket closes asynchronously. `end` keeps the pool from reusing the client meanwhile.
    this.#client.end?.()?.catch(() => undefined);
  }

  #query(config: unknown, values: readonly unknown[]): unknown {
    const { text = config, submit } = Object(config);
    const send: Send = (query = config) =>
      this.#sendInOrder(() => this.#client.query(query, ...values));
    if (text === "commit") return this.#commit(send);
    this.flush();
    if (this.#isBegin(text)) return this.#begin(text, send);
    if (parseRollback(text) === "transaction") return this.#rollback(text, send);
    // Another branch of a callback that has thrown may still write, and the retry would double that.
    if (this.#isRolledBack && text !== config) return Promise.reject(abortedTransactionError());
    const sent = this.#write?.hold(Object(config), values[0], send) ?? send();
    // For a cursor or COPY stream, node-postgres returns the object, which reports its own end.
    return typeof submit === "function" ? config : sent;
  }

  #isBegin(text: string): boolean {
    return (!this.#last || this.#isRolledBack) && /^begin\b/i.test(text);
  }

  #begin(text: string, send: Send): Promise<unknown> {
    this.#isRolledBack = false;
    if (this.#opening && PLAIN_BEGIN.test(text.trim()))
      this.beginRow = this.#open([text.trim() === "begin" ? BEGIN : text, ...this.#opening()]);
    const response = withDeadline(timing.responseTimeoutMs, "begin", this.beginRow ?? send());
    return response.catch((error: Error) => {
      // The caller gets this error from `beginRow`, and Drizzle then rolls back.
      if (this.beginRow !== undefined && isServerError(error)) return;
      // Drizzle 0.45 leaks the client now. `watchPoolDisconnects` frees its slot once closed.
      this.destroy(error);
      throw error;
    });
  }

  async #commit(send: Send): Promise<unknown> {
    if (this.hasFailed) return this.#rollback("rollback", () => send("rollback"));
    if (this.#sendDelayed === undefined) return send();
    const { error } = await this.#sendDelayed("commit");
    if (error !== undefined) throw error;
    this.hasCommitted = true;
    return { command: "COMMIT", rows: [] };
  }

  /**
   * `query_timeout` discards a ROLLBACK that is queued behind a slow query. If a facade offers no way
   * to close the connection then, the ROLLBACK has to wait.
   */
  #rollback(text: string, send: Send): Promise<unknown> {
    this.#isRolledBack = true;
    const sent = this.#client.end ? send() : send({ text, query_timeout: NO_TIMEOUT_MS });
    return sent.catch((error: Error) => {
      this.destroy(error);
      throw this.#destroyReason ?? error;
    });
  }

  async #open(statements: readonly Sql[]): Promise<Row | undefined> {
    const { rows, error } = await this.#send([], statements);
    if (error !== undefined) throw error;
    return rows.find((each) => each.length > 0)?.[0];
  }

  /** Sends a pipeline. The error of one of `statements` is thrown, and that of `more` returned. */
  async #send(
    statements: readonly Statement[],
    more: readonly Sql[] = [],
  ): Promise<PipelineResult> {
    const cache = (this.cache ??= StatementCache.forClient(this.#client));
    const all = [...statements, ...more];
    const sentAtMs = monotonicMs();
    const write = this.#takeWrite();
    const result = await this.#sendInOrder(() => sendPipeline(this.#client, cache, all, write));
    if (result.error && write?.hasFailed) throw result.error;
    // Of several statements, the first only switches the role.
    const [first, main = first] = statements;
    if (main && !result.error) cache.recordRun(main, sentAtMs);
    const failed = statements[result.rows.length];
    if (failed === undefined) return result;
    const error = new DrizzleQueryError(failed.name, [], result.error);
    throw toLoggableError(error, failed, missingGrantsHint);
  }

  /** Waits for earlier queries. node-postgres would queue them too, with a deprecation warning. */
  #sendInOrder<T>(send: () => Promise<T>): Promise<T> {
    this.#takeWrite()?.sendAlone();
    this.#inFlight += 1;
    const sent = (this.#last ?? Promise.resolve()).then(send);
    const onEnd = (): void => void (this.#inFlight -= 1);
    this.#last = sent.then(onEnd, onEnd);
    return sent;
  }
}
