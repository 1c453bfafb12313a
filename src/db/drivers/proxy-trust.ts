/** Ends preparing for a pool whose proxy turns out to lose prepared statements (ADR 0064). */
import { getDrizzleIdentity } from "../destination.js";
import { isResultTypeChanged, markIfLostStatement } from "../errors/sql-errors.js";
import type { Statement } from "../executor.js";

/** Shared by the app's connections of one pool, and by those that its workers open beside it. */
export class ProxyTrust {
  #hasLostStatement = false;
  #driverOptions: object | undefined;
  #resultTypeChanges = 0;

  get hasLostStatement(): boolean {
    return this.#hasLostStatement;
  }

  /**
   * PgBouncer shares a statement between all clients that send the same text. One space keeps us
   * from using a plan that a `commit` has made without our planner settings. Further spaces avoid
   * statements whose result type has changed, which fail for as long as PgBouncer keeps them.
   */
  toShared(statement: Statement): Statement {
    return { ...statement, text: statement.text + " ".repeat(1 + this.#resultTypeChanges) };
  }

  /** Records a prepared statement's error, and returns whether to repeat the statement unprepared. */
  recoversFrom(error: unknown): boolean {
    if (isResultTypeChanged(error)) this.#resultTypeChanges += 1;
    else if (markIfLostStatement(error)) this.recordLoss();
    else return false;
    return true;
  }

  recordLoss(): void {
    if (!this.#hasLostStatement)
      // oxlint-disable-next-line no-console -- This concerns a pool, which has no listener.
      console.warn(
        "drizzle-queue: a prepared statement seems lost, so this pool prepares no more. If your pooler does not support prepared statements, remove prepareBehindProxy.",
      );
    this.#hasLostStatement = true;
    if (this.#driverOptions) Reflect.set(this.#driverOptions, "prepare", false);
  }

  /**
   * Makes a loss turn off the `prepare` option of postgres.js too. Version 3.4 prepares its own
   * COMMIT, and silently rolls back whenever that is lost.
   */
  extendTo(driverOptions: object): void {
    this.#driverOptions = driverOptions;
    if (this.#hasLostStatement) this.recordLoss();
  }
}

const trustByAddress = new Map<string, ProxyTrust>();
const trustByDrizzle = new WeakMap<object, ProxyTrust>();

/** A node-postgres client does not know its pool, so its address stands for that. */
export function getTrustOfClient(client: object): ProxyTrust {
  const { host, port, database } = Object(Object(client).connectionParameters);
  const address = `${host}:${port}/${database}`;
  const trust = trustByAddress.get(address) ?? new ProxyTrust();
  trustByAddress.set(address, trust);
  return trust;
}

/** A postgres.js transaction knows neither its pool nor its address, only its Drizzle instance. */
export function getTrustOfDrizzle(dbOrTx: object): ProxyTrust {
  const identity = getDrizzleIdentity(dbOrTx);
  const trust = trustByDrizzle.get(identity) ?? new ProxyTrust();
  trustByDrizzle.set(identity, trust);
  return trust;
}
