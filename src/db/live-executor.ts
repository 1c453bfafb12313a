/** Reads over the app's pool, whose connections may have died while the process was frozen. */
import { after } from "../base/time.js";
import { isQueueError } from "../errors.js";
import { tellOfUse } from "./destination.js";
import { type Driver, overNewConnection } from "./drivers/driver.js";
import { isDrizzlePool, sendOverDrizzlePool } from "./drivers/drizzle-postgres.js";
import { isPgPool, watchAppPool } from "./drivers/node-postgres.js";
import {
  drizzleExecutor,
  type Executor,
  type PgExecutor,
  type Row,
  type Statement,
} from "./executor.js";
import { missingGrants } from "./missing-grants.js";
import { WAKE_UP_MS } from "./session.js";
import { isAnswered } from "./sql-errors.js";
import { explained } from "./statement-error.js";

/** How long the pool may be silent before a new connection is asked too, in milliseconds. */
const DOUBT_MS = 2_000;

/**
 * Runs statements that only read over the app's pool, although its connections may be dead.
 *
 * Platforms freeze a process between two calls. Meanwhile the server ends the pool's connections, or the network
 * forgets them and tells nobody. So if the pool's connection is lost or silent, a new connection is asked. If that one
 * answers first, the pool's connections are discarded, since handlers would get them next.
 */
export function liveExecutor(db: PgExecutor, driver: Driver): Executor {
  if (!driver.hasOwnConnections) return drizzleExecutor(db);
  return {
    async run(statement) {
      tellOfUse(db);
      try {
        return await firstAnswer(db, driver, statement);
      } catch (error) {
        throw explained(error, statement, missingGrants);
      }
    },
  };
}

async function firstAnswer(
  db: PgExecutor,
  driver: Driver,
  statement: Statement,
): Promise<readonly Row[]> {
  const sent = sendOverPool(db, statement);
  let second: Promise<readonly Row[]> | undefined;
  const askAnew = (): Promise<readonly Row[]> =>
    (second ??= overNewConnection(driver, { what: statement.name, timeoutMs: WAKE_UP_MS }, (own) =>
      own.query(statement, false),
    ));
  let callOff = (): void => {};
  const overtaken = new Promise<undefined>((resolve) => {
    // If the new connection errors, the pool may still answer: the server may be waking up, or have no connection left.
    callOff = after(
      DOUBT_MS,
      () =>
        void askAnew().then(
          () => resolve(undefined),
          () => undefined,
        ),
    );
  });
  const answered = sent.answer.catch((error: unknown) => {
    if (isAnswered(error) || isQueueError(error)) throw error;
    return undefined;
  });
  try {
    const rows = await Promise.race([answered, overtaken]);
    if (rows !== undefined) return rows;
  } finally {
    callOff();
  }
  sent.discardConnections();
  return askAnew();
}

/** A statement that was given to the app's pool. */
interface SentOverPool {
  readonly answer: Promise<readonly Row[]>;
  /** Drops the statement's connection and the idle ones, as far as the driver can. The pool then makes new ones. */
  discardConnections(): void;
}

/** The parts of a client of node-postgres' pool that are used. */
interface PooledClient {
  query(config: object): Promise<{ readonly rows: readonly Row[] }>;
  release(isBroken?: boolean): void;
  readonly connection?: { readonly stream?: { destroy(): void } };
}

interface Pool {
  readonly idleCount: number;
  connect(): Promise<PooledClient>;
}

/** Sends a statement over the app's pool, whose connections may turn out to be dead. */
function sendOverPool(db: PgExecutor, statement: Statement): SentOverPool {
  const pool = (db as { readonly $client?: unknown }).$client;
  if (isPgPool(pool)) return sendOverPgPool(pool as unknown as Pool, statement);
  if (isDrizzlePool(pool)) return sendOverDrizzlePool(pool, statement);
  const sql = pool as { readonly stats?: unknown; close?(): Promise<unknown> };
  return {
    answer: drizzleExecutor(db, false).run(statement),
    discardConnections() {
      // `stats` came with postgres.js 4. In 3.4, `close` loses the pool's unused slots for good.
      if (sql.stats !== undefined) sql.close?.().catch(() => undefined);
    },
  };
}

/** Takes the client itself: Drizzle does not tell which one it uses, and a silent one would keep its slot in the pool. */
function sendOverPgPool(pool: Pool, { text, values }: Statement): SentOverPool {
  // The loss of a client is also an event, which would end the process.
  watchAppPool(pool, () => {})();
  let held: PooledClient | undefined;
  const ask = async (): Promise<readonly Row[]> => {
    held = await pool.connect();
    try {
      const { rows } = await held.query({ text, values });
      held?.release();
      return rows;
    } catch (error) {
      held?.release(true);
      throw error;
    } finally {
      held = undefined;
    }
  };
  return {
    answer: ask(),
    discardConnections() {
      if (held !== undefined) discard(held);
      held = undefined;
      for (let left = pool.idleCount; left > 0; left -= 1)
        pool.connect().then(discard, () => undefined);
    },
  };
}

function discard(client: PooledClient): void {
  client.release(true);
  // The pool says goodbye to the server, and would keep the socket until that is answered.
  client.connection?.stream?.destroy();
}
