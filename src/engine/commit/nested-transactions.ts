/**
 * Fails a commit in which a nested transaction has undone writes that were not its own (ADR 0016).
 *
 * A nested transaction is a savepoint on the commit's one connection. Its rollback undoes everything
 * sent since it began, including statements that have already resolved for another branch of the
 * callback. While none rolls back, nested transactions may overlap freely.
 */
import { createGlobalAsyncStore } from "../../base/async-context.js";
import { tryOrUndefined } from "../../base/safe-read.js";
import { copyWith } from "../../db/drivers/wrappers.js";
import { usageError } from "../../errors.js";

interface Nested {
  overlapsAnother: boolean;
  hasWriteBeside: boolean;
}

interface Logger {
  logQuery(text: string, params: unknown[]): void;
}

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

const QUOTES_AND_COMMENTS = /"[^"]*"|'[^']*'|--.*|\/\*.*?\*\//g;

/** `for update` counts, since a rollback releases its locks. A function's own writes are not visible. */
function mayWrite(text: string): boolean {
  const words = text.replace(QUOTES_AND_COMMENTS, " ");
  const isQuery = /^[\s(]*(select|with|values|table|show|explain)\b/i.test(words);
  return !isQuery || /\b(insert|update|delete|merge)\b/i.test(words);
}

class NestingWatch {
  hasLostWrites = false;
  readonly #open = new Set<Nested>();
  readonly #undo: (() => void)[] = [];

  /** @param ofTx The nested transaction that `tx` stands for, and those around it. */
  watch(tx: Transaction, ofTx: readonly Nested[]): void {
    // A wrapper or mock may pass a database, or have its own idea of nesting.
    const { transaction, rollback } = Object.getPrototypeOf(tx);
    if (!transaction || !rollback || Object.hasOwn(tx, "transaction")) return;
    this.#watchStatements(tx, ofTx);
    const value: Transaction["transaction"] = (callback, ...rest) =>
      this.#runNested(ofTx, callback, (run) => transaction.call(tx, run, ...rest));
    Object.defineProperty(tx, "transaction", { value, configurable: true, writable: true });
    this.#undo.push(() => delete tx.transaction);
  }

  stop(): void {
    for (const undo of this.#undo) tryOrUndefined(undo);
  }

  async #runNested(
    ofTx: readonly Nested[],
    callback: Callback,
    begin: (run: Callback) => Promise<unknown>,
  ): Promise<unknown> {
    const nested: Nested = { overlapsAnother: false, hasWriteBeside: false };
    const around = getEnclosing(ofTx);
    for (const other of this.#open)
      if (!around.includes(other)) nested.overlapsAnother = other.overlapsAnother = true;
    this.#open.add(nested);
    const inside = [...around, nested];
    const run: Callback = (tx) => {
      tryOrUndefined(() => this.watch(tx, inside));
      return enclosing.run(inside, () => callback(tx));
    };
    try {
      return await enclosing.run(inside, () => begin(run));
    } catch (error) {
      this.hasLostWrites ||= nested.overlapsAnother || nested.hasWriteBeside;
      throw error;
    } finally {
      this.#open.delete(nested);
    }
  }

  /** Drizzle logs each statement as it sends it, on every driver. */
  #watchStatements(tx: Transaction, ofTx: readonly Nested[]): void {
    // Most drivers share one session between a transaction and those nested in it.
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
    this.#undo.push(() => (session.logger = logger));
  }

  #onStatement(text: string, inside: readonly Nested[]): void {
    const innermost = inside.at(-1);
    // Drizzle sends this a moment after the call, and writes that came first are safe.
    if (innermost && /^savepoint sp\d+$/.test(text)) innermost.hasWriteBeside = false;
    for (const nested of this.#open)
      nested.hasWriteBeside ||= !inside.includes(nested) && mayWrite(text);
  }
}

/** @throws {QueueError} `INVALID_OPTION` if `callback` resolves although it has lost writes. */
export async function refuseLostWrites(tx: unknown, callback: () => unknown): Promise<unknown> {
  const nesting = new NestingWatch();
  // The app's wrapper or mock may throw for Drizzle's private members.
  tryOrUndefined(() => nesting.watch(tx as Transaction, []));
  try {
    const result = await callback();
    if (!nesting.hasLostWrites) return result;
  } finally {
    nesting.stop();
  }
  throw usageError(
    "A nested transaction rolled back while another one or a write ran beside it, which undoes those too; this commit wrote nothing. Await each tx.transaction() before you use tx again.",
  );
}
