/**
 * Decides which statements are prepared on the app's connections, and how long their plans are used
 * (ADR 0064).
 */
import { awaitAtMost, monotonicMs } from "../../base/time.js";
import { errorCode } from "../../errors.js";
import { isMissingPreparedStatement, markIfLostStatement } from "../errors/sql-errors.js";
import type { Executor, Row, Statement } from "../executor.js";
import { type Sql, serverStatement } from "../statements/statement.js";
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

/**
 * How long a cached plan is used. A plan made for a nearly empty table is a sequential scan, and
 * the server would keep it as the table grows. We cannot disable such scans on the app's
 * connections.
 */
const PLAN_TTL_MS = 3_000;

/** The tags of the commands that may drop prepared statements. */
const DEALLOCATING_COMMANDS = /^(DISCARD ALL|DEALLOCATE|DO$|CALL)/;

/**
 * The maximum number of statements prepared per connection, to bound the server's memory. Further
 * statements run unprepared.
 */
const MAX_CACHED_STATEMENTS = 32;

const cacheByConnection = new WeakMap<object, StatementCache>();

/**
 * Tracks our prepared statements on one node-postgres connection, or on a whole postgres.js pool.
 * Statements are prepared only if it is used more than once within `PLAN_TTL_MS`.
 */
export class StatementCache {
  /** Statement names by SQL text. */
  readonly #namesBySql = new Map<string, string>();
  /** The statement names prepared in the current `PLAN_TTL_MS` period. */
  readonly #preparedNames = new Set<string>();
  #plansExpireAtMs = 0;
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
    cache.#wasUsedRecently = nowMs < cache.#plansExpireAtMs;
    if (!cache.#wasUsedRecently) {
      cache.#plansExpireAtMs = nowMs + PLAN_TTL_MS;
      cache.#preparedNames.clear();
    }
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
    if (mode === "always") this.#trust ??= this.#getTrust();
    if (mode === "always" || Number(row?.["backend"]) === loginPid) this.#isSafeToPrepare ??= true;
    else this.stopPreparing();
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

const DISCARD_PLANS: Statement = serverStatement("discard_plans", "discard plans")();

/** Errors that mean that the app has aborted or ended its transaction without awaiting us. */
const ENDED_TRANSACTION_CODES = /^(25P02|UNSAFE_TRANSACTION|TRANSACTION_ROLLED_BACK)$/;

/** postgres.js 3.4 neither sends nor rejects a statement that is queued behind the app's ROLLBACK. */
const DISCARD_WAIT_MS = 1_000;

/** When each backend's plans expire, by PID. Two servers with the same PID take turns. */
const planExpiries = new Map<number, number>();
const MAX_TRACKED_BACKENDS = 1_000;

/**
 * Makes the backend that returned `row` plan its prepared statements again, once per `PLAN_TTL_MS`.
 * This replaces closing them, which postgres.js does not offer and a pooler does not pass on.
 *
 * @param executor Runs in the same transaction as the statement that returned `row`.
 */
export async function discardOldPlans(
  executor: Executor,
  row: Row,
  mode: PrepareMode,
): Promise<void> {
  const backend = Number(row["backend"]);
  const nowMs = monotonicMs();
  const expiresAtMs = planExpiries.get(backend);
  if (expiresAtMs !== undefined && nowMs < expiresAtMs) return;
  if (planExpiries.size >= MAX_TRACKED_BACKENDS) planExpiries.clear();
  planExpiries.set(backend, nowMs + PLAN_TTL_MS);
  // Behind a pooler, a backend that is new to us may have the plans of an earlier client.
  if (expiresAtMs === undefined && mode !== "always") return;
  await awaitAtMost(DISCARD_WAIT_MS, executor.run(DISCARD_PLANS)).catch((error: unknown) => {
    if (!ENDED_TRANSACTION_CODES.test(String(errorCode(Object(error).cause)))) throw error;
  });
}
