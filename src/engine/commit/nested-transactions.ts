/**
 * Fails a commit in which a nested transaction has undone writes that were not its own (ADR 0016).
 *
 * A nested transaction is a savepoint on the commit's one connection. Its rollback undoes everything
 * sent since it began, including statements that have already resolved for another branch of the
 * callback. While none rolls back, nested transactions may overlap freely.
 */
import { createGlobalAsyncStore } from "../../base/async-context.js";
import { tryOrUndefined } from "../../base/safe-read.js";
import { isProxy } from "../../db/destination.js";
import { copyWith } from "../../db/drivers/wrappers.js";
import { usageError } from "../../errors.js";

interface Nested {
  /** The nested transactions that it is part of. */
  readonly around: readonly Nested[];
  /** `drizzle-orm/postgres` runs siblings in turn, so one may be `starting` for a long time. */
  state: "starting" | "running" | "released" | "rolled back";
  overlapsAnother: boolean;
  hasWriteBeside: boolean;
}

interface Logger {
  logQuery(text: string, params: unknown[]): void;
}

type Restore = (() => void) | undefined;

type Callback = (tx: Transaction) => unknown;

interface Transaction {
  session: { logger: Logger | undefined };
  transaction?: (callback: Callback, ...rest: unknown[]) => Promise<unknown>;
}

/**
 * The nested transactions in which the current code runs. A helper that uses the outer `tx` is
 * inside them too, so its writes are meant to be undone.
 */
const enclosing = createGlobalAsyncStore<readonly Nested[]>("nested-transactions");

/** A limiter may run a task in another's async context, so the `tx` that is used counts as well. */
const getEnclosing = (ofTx: readonly Nested[]): readonly Nested[] => [
  ...new Set([...(enclosing.get() ?? []), ...ofTx]),
];

const QUOTES_AND_COMMENTS = /"[^"]*"|\be'(?:\\.|[^'\\])*'|'[^']*'|--.*|\/\*[^]*?\*\//gi;

/** Row locks count, since a rollback releases them. A function's own writes are not visible. */
function mayWrite(text: string): boolean {
  const words = text.replace(QUOTES_AND_COMMENTS, " ");
  const isQuery = /^[\s(]*(select|with|values|table|show|explain)\b/i.test(words);
  return !isQuery || /\b(insert|update|delete|merge|for\s+(key\s+)?share)\b/i.test(words);
}

/** In a test, several commits may share one `tx`. A wrapper may also pass it on as a nested one. */
const watched = new WeakSet<object>();

/** Read at startup, so that a test with fake timers does not hang. */
const { setImmediate } = globalThis;

class NestingWatch {
  readonly #open = new Set<Nested>();
  readonly #rolledBack: Nested[] = [];
  #nextTurn: Promise<unknown> | undefined;

  /** One that is still open may yet roll back. If one around it has rolled back, nothing is missed. */
  get hasLostWrites(): boolean {
    return [...this.#rolledBack, ...this.#open].some(
      ({ around, overlapsAnother, hasWriteBeside }) =>
        (overlapsAnother || hasWriteBeside) && around.every(({ state }) => state !== "rolled back"),
    );
  }

  /**
   * @param ofTx The nested transaction that `tx` stands for, and those around it.
   * @returns A function that restores `tx`. A nested one is not used again, and needs no restoring.
   */
  watch(tx: Transaction, ofTx: readonly Nested[]): Restore {
    const own = Object.getOwnPropertyDescriptor(tx, "transaction");
    const { transaction: inherited, rollback } = Object.getPrototypeOf(tx);
    const transaction = own ? own.value : inherited;
    // A wrapper or mock may pass a database, or an object of its own.
    if (!transaction || !rollback || watched.has(tx)) return undefined;
    const value: Transaction["transaction"] = (callback, ...rest) =>
      this.#runNested(ofTx, callback, (run) => transaction.call(tx, run, ...rest));
    Object.defineProperty(tx, "transaction", { value, configurable: true, writable: true });
    watched.add(tx);
    const restoreLogger = tryOrUndefined(() => this.#watchStatements(tx, ofTx));
    return () => {
      watched.delete(tx);
      if (own) Object.defineProperty(tx, "transaction", own);
      else delete tx.transaction;
      restoreLogger?.();
    };
  }

  async #runNested(
    ofTx: readonly Nested[],
    callback: Callback,
    begin: (run: Callback) => Promise<unknown>,
  ): Promise<unknown> {
    await this.#waitForSends();
    const around = getEnclosing(ofTx);
    const nested: Nested = {
      around,
      state: "starting",
      overlapsAnother: false,
      hasWriteBeside: false,
    };
    const inside = [...around, nested];
    const run: Callback = (tx) => {
      // A wrapper that passes the outer `tx` has opened no savepoint.
      if (watched.has(tx)) this.#open.delete(nested);
      else this.#onBegun(nested);
      tryOrUndefined(() => this.watch(tx, inside));
      return enclosing.run(inside, () => callback(tx));
    };
    this.#open.add(nested);
    try {
      const result = await enclosing.run(inside, () => begin(run));
      nested.state = "released";
      return result;
    } catch (error) {
      if (nested.state !== "running") throw error;
      nested.state = "rolled back";
      this.#rolledBack.push(nested);
      throw error;
    } finally {
      this.#open.delete(nested);
    }
  }

  /**
   * postgres.js sends a statement some ticks after it is logged, so a savepoint could overtake it.
   * Siblings wait together. Otherwise PGlite would run them in turn, and a test would hide the loss.
   */
  #waitForSends(): Promise<unknown> {
    this.#nextTurn ??= new Promise(setImmediate).then(() => (this.#nextTurn = undefined));
    return this.#nextTurn;
  }

  #onBegun(nested: Nested): void {
    for (const other of this.#open)
      if (other.state === "running" && !nested.around.includes(other))
        nested.overlapsAnother = other.overlapsAnother = true;
    nested.state = "running";
  }

  /** Drizzle logs each statement as it sends it, except for the bulk methods of its own driver. */
  #watchStatements(tx: Transaction, ofTx: readonly Nested[]): Restore {
    // Most drivers share one session with nested transactions. A copy would drop an app's proxy.
    if (ofTx.length > 0 && isProxy(tx.session)) return undefined;
    if (ofTx.length > 0) tx.session = copyWith(tx.session, {});
    const { session } = tx;
    const { logger } = session;
    session.logger = {
      logQuery: (text, params) => {
        if (this.#open.size === 0) return logger?.logQuery(text, params);
        const inside = getEnclosing(ofTx);
        this.#onStatement(text, inside);
        // In a nested transaction, this logger may be the watch of the outer one.
        enclosing.run(inside, () => logger?.logQuery(text, params));
      },
    };
    return () => void (session.logger = logger);
  }

  #onStatement(text: string, inside: readonly Nested[]): void {
    // The statements of another nested transaction matter only if the two overlap.
    const active = inside.filter((each) => this.#open.has(each));
    for (const nested of this.#open)
      nested.hasWriteBeside ||=
        active.every((each) => nested.around.includes(each)) && mayWrite(text);
  }
}

/** @throws {QueueError} `INVALID_OPTION` if `callback` resolves although it has lost writes. */
export async function refuseLostWrites(tx: unknown, callback: () => unknown): Promise<unknown> {
  const nesting = new NestingWatch();
  // The app's wrapper or mock may throw for Drizzle's private members.
  const restore = tryOrUndefined(() => nesting.watch(tx as Transaction, []));
  try {
    const result = await callback();
    if (!nesting.hasLostWrites) return result;
  } finally {
    tryOrUndefined(() => restore?.());
  }
  throw usageError(
    "A nested transaction rolled back while another one or a write ran beside it, which undoes those too; this commit wrote nothing. Await each tx.transaction() before you use tx again, and inside it, use the tx that it passes.",
  );
}
