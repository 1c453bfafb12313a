/** Decides which statements are prepared on the app's connections (ADR 0064). */
import { monotonicMs } from "../../base/time.js";
import { isMissingPreparedStatement, markIfLostStatement } from "../errors/sql-errors.js";
import type { Row, Statement } from "../executor.js";
import type { Sql } from "../statements/statement.js";
import { expirePlans, type RecentRuns, recordPlanRun } from "./plan-expiry.js";
import { getTrustOfClient, type ProxyTrust } from "./proxy-trust.js";

/** On which of the app's connections we prepare statements. */
export type PrepareMode = "never" | "direct" | "always";

export function getPrepareMode(queue: {
  readonly preparedStatements?: boolean | undefined;
  readonly prepareBehindProxy?: boolean | undefined;
}): PrepareMode {
  if (queue.preparedStatements === false) return "never";
  return queue.prepareBehindProxy ? "always" : "direct";
}

/** The protocol messages that concern prepared statements. */
export interface PrepareProtocol {
  close(message: { readonly type: "S"; readonly name: string }): void;
  parse(message: { readonly name: string; readonly text: string }): void;
  on(event: "commandComplete", listener: (message: { readonly text: string }) => void): void;
  on(event: "errorMessage", listener: (error: Error) => void): void;
}

/** After a pause this long, a statement is sent unprepared. So a quiet app prepares nothing. */
const PAUSE_MS = 3_000;

/** The tags of the commands that may drop prepared statements. */
const DEALLOCATING_COMMANDS = /^(DISCARD ALL|DEALLOCATE|DO$|CALL)/;

/**
 * The maximum number of statements prepared per connection, to bound the server's memory. Further
 * statements run unprepared.
 */
const MAX_CACHED_STATEMENTS = 32;

const cacheByConnection = new WeakMap<object, StatementCache>();

/** Tracks our prepared statements on a node-postgres connection, or a whole postgres.js pool. */
export class StatementCache {
  /** Statement names by SQL text. */
  readonly #namesBySql = new Map<string, string>();
  /** The statement names that need no Parse. */
  readonly #preparedNames = new Set<string>();
  readonly #recentRuns: RecentRuns = new Map();
  #pausesAtMs = 0;
  /** The PID of the backend that answered last. */
  #backend = 0;
  #isSafeToPrepare: boolean | undefined;
  #wasUsedRecently = false;
  readonly #getTrust: () => ProxyTrust;
  /** Set once the connection is used with `prepareBehindProxy`. */
  #trust: ProxyTrust | undefined;

  /** Returns the cache of a client on which a transaction or an enqueue is about to begin. */
  static forClient(
    client: { readonly connection?: Partial<PrepareProtocol> },
    getTrust: (client: object) => ProxyTrust = getTrustOfClient,
  ): StatementCache {
    // Proxies of one client share its connection.
    const key = client.connection ?? client;
    const cache =
      cacheByConnection.get(key) ?? new StatementCache(client.connection, () => getTrust(client));
    cacheByConnection.set(key, cache);
    const nowMs = monotonicMs();
    cache.#wasUsedRecently = nowMs < cache.#pausesAtMs;
    cache.#pausesAtMs = nowMs + PAUSE_MS;
    // On postgres.js and behind a proxy, `discardOldPlans` renews the plans instead.
    const isExpired = client.connection && !cache.#trust && expirePlans(cache.#backend);
    if (isExpired || !cache.#wasUsedRecently) cache.#preparedNames.clear();
    return cache;
  }

  private constructor(wire: Partial<PrepareProtocol> | undefined, getTrust: () => ProxyTrust) {
    this.#getTrust = getTrust;
    wire?.on?.("commandComplete", ({ text }) => {
      if (DEALLOCATING_COMMANDS.test(text)) this.#preparedNames.clear();
    });
    wire?.on?.("errorMessage", (error) => this.#onAnyError(error));
  }

  /**
   * Whether to prepare statements on this connection. Undefined while it is unknown whether the
   * connection goes through a pooler.
   */
  get shouldPrepare(): boolean | undefined {
    return this.#wasUsedRecently && !this.#trust?.hasLostStatement && this.#isSafeToPrepare;
  }

  /**
   * Compares the `backend` column of a result with the PID that the client received at login. A
   * proxy reports a PID of its own, and may lose prepared statements.
   */
  recordBackend(row: Row | undefined, loginPid: unknown, mode: PrepareMode | undefined): void {
    this.#backend = Number(row?.["backend"]);
    if (mode === "always") this.#trust ??= this.#getTrust();
    if (mode === "always" || this.#backend === loginPid) this.#isSafeToPrepare ??= true;
    else this.stopPreparing();
  }

  /** Records the duration of a statement, as evidence of whether its plan still fits. */
  recordRun({ text }: Statement, sentAtMs: number, backend: number = this.#backend): void {
    if (this.shouldPrepare && this.#namesBySql.has(text))
      recordPlanRun(this.#recentRuns, backend, text, monotonicMs() - sentAtMs);
  }

  stopPreparing(): void {
    this.#isSafeToPrepare = false;
  }

  /** Records the error of one of our statements. */
  recordError(error: unknown): void {
    this.#onAnyError(error);
    if (markIfLostStatement(error)) this.#trust?.recordLoss();
  }

  /** After an error all statements are prepared again, since the server may have skipped some. */
  #onAnyError(error: unknown): void {
    this.#preparedNames.clear();
    if (isMissingPreparedStatement(error)) this.stopPreparing();
  }

  /** Returns the name under which to prepare a statement, or undefined to send it unprepared. */
  nameOf({ name, text }: Statement): string | undefined {
    if (!this.shouldPrepare) return undefined;
    // The random suffix avoids clashes with another copy of this library on the same pool.
    // PostgreSQL truncates names to 63 bytes.
    if (!this.#namesBySql.has(text) && this.#namesBySql.size < MAX_CACHED_STATEMENTS)
      this.#namesBySql.set(text, `${name.slice(0, 54)}_${crypto.randomUUID().slice(0, 8)}`);
    return this.#namesBySql.get(text);
  }

  /** Sends Parse unless the statement is prepared, and returns the name to bind. */
  parse(wire: PrepareProtocol, sql: Sql): string {
    const text = typeof sql === "string" ? sql : sql.text;
    const name = typeof sql === "string" ? undefined : this.nameOf(sql);
    if (name === undefined) {
      wire.parse({ name: "", text });
      return "";
    }
    if (this.#preparedNames.has(name)) return name;
    this.#preparedNames.add(name);
    // Close any earlier statement with this name, to discard its plan. This is a no-op if none
    // exists.
    wire.close({ type: "S", name });
    wire.parse({ name, text });
    return name;
  }
}
