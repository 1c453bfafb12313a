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

/** After a pause this long, a statement is sent unprepared. So a quiet app prepares nothing. */
const PAUSE_MS = 3_000;

/**
 * A plan made for a nearly empty table is a sequential scan, and the server would keep it as the
 * table grows. We cannot disable such scans on the app's connections. So plans expire once a
 * statement is slow several times in a row, or has run so often that planning costs little.
 */
const PLAN_EXPIRY = { slowdownMs: 2, slowRuns: 3, runs: 100, minAgeMs: 3_000 } as const;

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
    const plans = plansByBackend.get(backend);
    if (!plans || plans.mayBeStale || !this.shouldPrepare || !this.#namesBySql.has(text)) return;
    const runsMs = [...(plans.runsMs.get(text) ?? []), monotonicMs() - sentAtMs];
    plans.runsMs.set(text, runsMs);
    const slowdownMs = Math.min(...runsMs.slice(-PLAN_EXPIRY.slowRuns)) - Math.min(...runsMs);
    plans.mayBeStale = slowdownMs > PLAN_EXPIRY.slowdownMs || runsMs.length >= PLAN_EXPIRY.runs;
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

/** A backend's plans. `runsMs` has the durations of each SQL text since they were made. */
type Plans = { madeAtMs: number; runsMs: Map<string, number[]>; mayBeStale: boolean };

/** By PID. Two servers with the same PID take turns. */
const plansByBackend = new Map<number, Plans>();
const MAX_TRACKED_BACKENDS = 1_000;

/** Returns whether the caller must renew a backend's plans, or undefined for a new backend. */
function expirePlans(backend: number): boolean | undefined {
  const plans = plansByBackend.get(backend);
  const nowMs = monotonicMs();
  if (plans && (!plans.mayBeStale || nowMs < plans.madeAtMs + PLAN_EXPIRY.minAgeMs)) return false;
  if (plansByBackend.size >= MAX_TRACKED_BACKENDS) plansByBackend.clear();
  plansByBackend.set(backend, { madeAtMs: nowMs, runsMs: new Map(), mayBeStale: false });
  return plans?.mayBeStale;
}

/**
 * Makes the backend that returned `row` plan its prepared statements again, if they may be stale.
 * This replaces closing them, which postgres.js does not offer and a pooler does not pass on.
 *
 * @param executor Runs in the same transaction as the statement that returned `row`.
 */
export async function discardOldPlans(
  executor: Executor,
  row: Row,
  mode: PrepareMode,
): Promise<void> {
  // Behind a pooler, a backend that is new to us may have the plans of an earlier client.
  if (!(expirePlans(Number(row["backend"])) ?? mode === "always")) return;
  await awaitAtMost(DISCARD_WAIT_MS, executor.run(DISCARD_PLANS)).catch((error: unknown) => {
    if (!ENDED_TRANSACTION_CODES.test(String(errorCode(Object(error).cause)))) throw error;
  });
}
