import { tellOfUse } from "../drizzle/database-use.js";
import {
  drizzleExecutor,
  type Executor,
  type PgExecutor,
  type Row,
  type Statement,
} from "../drizzle/executor.js";
import { isAnswered } from "../drizzle/sql-errors.js";
import { explained } from "../drizzle/statement-error.js";
import { isQueueError } from "../errors.js";
import { after } from "../time/clock.js";
import type { Driver } from "./drivers/driver.js";
import { sendOverPool } from "./drivers/send-over-pool.js";
import { WAKE_UP_MS } from "./open-session.js";
import { overNewConnection } from "./over-new-connection.js";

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
        throw explained(error, statement);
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
      own.run(statement),
    ));
  let callOff = (): void => {};
  const overtaken = new Promise<undefined>((resolve) => {
    // If the new connection errors, the pool may still answer: the server may be waking up, or have no place left.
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
